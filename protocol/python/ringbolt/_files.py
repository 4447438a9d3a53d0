"""Reads the token and credentials files that people write.

Only a byte order mark selects an encoding, because a wrong guess would change a secret without notice.
"""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from pathlib import Path

from .errors import InvalidError


def read_text(path: str) -> str:
    """Returns the text without the white space around it."""
    try:
        data = Path(path).read_bytes()
        text = data.decode("utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig").strip()
    except UnicodeError:
        # The codec's message would show a part of the secret.
        raise InvalidError(f"{path}: save the file as UTF-8") from None
    except (OSError, ValueError) as error:
        raise InvalidError(f"{path}: {error}") from error
    if not text:
        raise InvalidError(f"{path}: the file is empty")
    return text
