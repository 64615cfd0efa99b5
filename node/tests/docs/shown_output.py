"""shown_output.py JSON DIRECTORY: checks a page's `output` blocks against what its commands printed.

JSON lists each block with the numbers of the commands before it, and DIRECTORY has a file for each number.
Each shown line must match a printed line, in order. `...` matches any text, a timestamp or UUID matches any other,
and the amount of white space and of dashes is ignored.
"""

import json
import re
import sys
from pathlib import Path

MASKS = {
    r"\x1b\[[0-9;]*m": "",
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z": "TIME",
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UUID",
    r"--+": "--",
    r"\s+": " ",
}


def normalized(line):
    for pattern, replacement in MASKS.items():
        line = re.sub(pattern, replacement, line)
    return line.strip()


def missing_line(shown, printed):
    lines = map(normalized, printed.splitlines())
    for line in shown.splitlines():
        pattern = ".*".join(map(re.escape, re.split(r"\.{3}(?!\.)", normalized(line))))
        if line.strip(". ") and not any(re.fullmatch(pattern, candidate) for candidate in lines):
            return line
    return None


def main(blocks, directory):
    problems = []
    for shown, numbers in json.loads(blocks):
        printed = "".join(file.read_text(errors="replace") for number in numbers if (file := Path(directory, str(number))).exists())
        if line := missing_line(shown, printed):
            problems.append(f"{printed[-3000:]}\nerror: the output above lacks this line of the page: {line}")
    return "\n".join(problems) or None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
