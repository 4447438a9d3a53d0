// The strict rules of typescript-eslint, and the size limits of the repository.

import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import ts from "typescript-eslint";

// The server joins the scripts of its page into one, so they are no modules.
const page = { files: ["others/**/live-*.js"], languageOptions: { sourceType: "script" } };

export default defineConfig({ ignores: ["dist", "out"] }, js.configs.recommended, page, {
  files: ["**/*.ts"],
  extends: [ts.configs.strictTypeChecked],
  languageOptions: { parserOptions: { project: ["tsconfig.json", "tests/tsconfig.json"] } },
  rules: {
    curly: ["error", "multi-line"],
    "max-lines": ["error", 1000],
    "max-lines-per-function": ["error", 100],
    "@typescript-eslint/explicit-module-boundary-types": "error",
    "@typescript-eslint/no-confusing-void-expression": ["error", { ignoreArrowShorthand: true }],
    "@typescript-eslint/restrict-template-expressions": ["error", { allowNumber: true }],
    // `json<T>()` follows nats.js.
    "@typescript-eslint/no-unnecessary-type-parameters": "off",
  },
});
