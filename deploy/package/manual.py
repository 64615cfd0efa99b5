"""manual.py DIRECTORY: copies the manual and the files that it refers to, in the repository's layout. Fails if one does not exist."""

import re
import shutil
import sys
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]
INSTALLED = "/usr/share/doc/strongroom/"
MANUAL = ("README.md", "docs")
# What operators use without a clone. The build and test scripts need the source.
DEPLOY = ("ansible", "config", "haproxy", "helm", "monitoring", "nginx", "systemd", "terraform", "try-it", "lib.sh", "launcher")
EXCLUDED = re.compile(r"^deploy/\w+/(check|kubernetes\.sh|.*_test\.yml)|__pycache__|\.terraform|\.tfstate")
# Earlier packages had these outside deploy/.
ALIASES = ("config", "haproxy", "nginx")


def references(page: Path) -> list[Path]:
    text = page.read_text()
    prose = re.sub(r"```.*?```|`[^`\n]*`", "", text, flags=re.S)
    links = [page.parent / link for link in re.findall(r"\]\(([^)#:]+)[)#]", prose)]
    return [path.resolve() for path in links + [REPO / name for name in re.findall(INSTALLED + r"((?:deploy|docs)/[\w./-]*\w)", text)]]


def copy(source: Path, out: Path) -> None:
    name = source.relative_to(REPO)
    if source.is_dir():
        for child in source.iterdir():
            if not EXCLUDED.search(str(child.relative_to(REPO))):
                copy(child, out)
    elif not (target := out / name).exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
        target.chmod(0o755 if source.stat().st_mode & 0o100 else 0o644)
        for reference in references(source) if source.suffix == ".md" and name.parts[0] in MANUAL else []:
            if not reference.exists():
                sys.exit(f"{name} refers to {reference}, which does not exist")
            copy(reference, out)


def remove_source_links(page: Path) -> None:
    """The developers' documents link to source files, which are not packaged."""
    link = re.compile(r"\[([^][]+)\]\(([^)#:]+)(#[^)]*)?\)")
    page.write_text(link.sub(lambda found: found[0] if (page.parent / found[2]).exists() else found[1], page.read_text()))


def main(out: Path) -> None:
    for name in (*MANUAL, *(f"deploy/{name}" for name in DEPLOY)):
        copy(REPO / name, out)
    for page in set(out.rglob("*.md")) - set(out.glob("docs/**/*.md")):
        remove_source_links(page)
    for name in ALIASES:
        shutil.copytree(out / "deploy" / name, out / name)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
