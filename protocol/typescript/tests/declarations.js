// Prints each export of the package compiled in the given directory, with its members, parameters and
// choices on lines of their own. An addition to the API only adds lines.

import { createRequire } from "node:module";
import { argv, stdout } from "node:process";

const main = `${argv[2]}/dist/index.d.ts`;
const testing = `${argv[2]}/dist/testing/index.d.ts`;
const ts = createRequire(main)("typescript");
const program = ts.createProgram([main, testing], { strict: true, module: ts.ModuleKind.NodeNext });
const checker = program.getTypeChecker();

function print(line) {
  stdout.write(`${line}\n`);
}

function printChoices(name, type) {
  for (const choice of type.isUnion() ? type.types : [type]) {
    const text = checker.typeToString(choice, undefined, ts.TypeFormatFlags.NoTruncation);
    print(`${name}: ${text}`);
    // An object type without a name can gain members at its end, so each of its beginnings is a line too.
    const members = /^\{ ([^{}]+); \}$/.exec(text)?.[1].split("; ") ?? [];
    for (let count = 1; count < members.length; count++) {
      print(`${name}: { ${members.slice(0, count).join("; ")}; }`);
    }
  }
}

function printType(name, type) {
  const signatures = [...type.getCallSignatures(), ...type.getConstructSignatures()];
  if (signatures.length === 0) printChoices(name, type);
  for (const signature of signatures) {
    printChoices(`${name}(${signature.minArgumentCount} required)`, signature.getReturnType());
    signature.parameters.forEach((parameter, index) => {
      printChoices(`${name} parameter ${index}`, checker.getTypeOfSymbol(parameter));
    });
  }
}

function isOwnAndPublic(declaration) {
  return (
    declaration.getSourceFile().fileName.startsWith(`${argv[2]}/dist/`) &&
    !ts.isPrivateIdentifier(declaration.name) &&
    !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.Private)
  );
}

function printExports(entry, prefix) {
  const root = checker.getSymbolAtLocation(program.getSourceFile(entry));
  for (const exported of checker.getExportsOfModule(root)) {
    const name = prefix + exported.name;
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const isTypeOnly = exported.declarations.some(ts.isTypeOnlyExportDeclaration);
    if (symbol.flags & ts.SymbolFlags.Value && !isTypeOnly) {
      printType(`value ${name}`, checker.getTypeOfSymbol(symbol));
    }
    if (symbol.flags & ts.SymbolFlags.Type) {
      const type = checker.getDeclaredTypeOfSymbol(symbol);
      printType(`type ${name}`, type);
      for (const member of type.getProperties().filter((own) => own.declarations?.some(isOwnAndPublic))) {
        printType(`${name}.${checker.symbolToString(member)}`, checker.getTypeOfSymbol(member));
      }
    }
  }
}

printExports(main, "");
printExports(testing, "testing/");
