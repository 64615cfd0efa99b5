"""`deploy/public-paths` fails on what breaks a caller, and on nothing else. The real rustdoc and rustc run on two small libraries."""

import os
import subprocess

import pytest
from public_paths import Compiler, Release, broken_paths

RELEASED = {
    "inner": """//! Internal: it has no stable interface.
        pub struct Unlisted { pub old: u8 }
        pub enum UnlistedChoice { Old }
        pub fn unlisted() {}
        pub mod shared { pub struct Reexported { pub old: u8 } }
    """,
    "outer": """//! A public library.
        pub use inner::shared;
        pub fn function() {}
        pub mod module { pub enum Nested { Old } }
        pub struct Literal { pub old: u8 }
        pub struct GenericLiteral<T> { pub old: T }
        pub struct Tuple(pub u8);
        pub struct Unit;
        pub struct Closing { pub old: u8 }
        #[non_exhaustive] pub struct Growing { pub old: u8 }
        pub struct Opaque { pub old: u8, private: u8 }
        impl Opaque { pub fn method(&self) {} }
        pub enum Choice { Old(u8) }
        pub enum GenericChoice<'a, T> { Old(&'a T) }
        pub enum ClosingChoice { Old }
        pub enum ShrinkingChoice { Kept, Removed }
        #[non_exhaustive] pub enum GrowingChoice { Old { field: u8 } }
        pub trait Port: Clone { type Old; const OLD: u8; fn old(&self); }
        pub trait GenericPort<'a, T: Copy> { fn old(&self, _: &'a T); }
        pub trait Optional { fn provided(&self) {} }
    """,
}

# Each is the released text, its replacement, and the path that must be reported.
BREAKS = [
    ("pub fn function() {}", "", "outer::function"),
    ("pub mod module", "mod module", "outer::module"),
    ("pub fn method", "fn method", "outer::Opaque::method"),
    ("Opaque { pub old", "Opaque { old", "outer::Opaque::old"),
    (" Literal {", " Literal { pub new: u8,", "outer::Literal"),
    ("GenericLiteral<T> {", "GenericLiteral<T> { private: u8,", "outer::GenericLiteral"),
    ("Tuple(pub u8", "Tuple(pub u8, pub u8", "outer::Tuple"),
    ("Unit;", "Unit { pub new: u8 }", "outer::Unit"),
    ("pub struct Closing", "#[non_exhaustive] pub struct Closing", "outer::Closing"),
    ("Reexported {", "Reexported { pub new: u8,", "outer::shared::Reexported"),
    (" Choice {", " Choice { New,", "outer::Choice"),
    ("GenericChoice<'a, T> {", "GenericChoice<'a, T> { New,", "outer::GenericChoice"),
    ("pub enum ClosingChoice", "#[non_exhaustive] pub enum ClosingChoice", "outer::ClosingChoice"),
    ("Kept, Removed", "Kept", "outer::ShrinkingChoice::Removed"),
    ("Old { field: u8", "Old { field: u8, new: u8", "outer::GrowingChoice::Old"),
    ("Port: Clone {", "Port: Clone { fn new(&self);", "outer::Port"),
    ("T: Copy> {", "T: Copy> { type New;", "outer::GenericPort"),
    ("fn provided(&self) {}", "fn provided(&self);", "outer::Optional"),
]
COMPATIBLE = [
    ("Unlisted {", "Unlisted { pub new: u8,"),
    ("UnlistedChoice {", "UnlistedChoice { New,"),
    ("pub fn unlisted() {}", ""),
    ("pub fn function() {}", "pub fn renamed() {} pub use renamed as function;"),
    ("Growing {", "Growing { pub new: u8,"),
    ("private: u8", "private: u8, pub new: u8"),
    ("GrowingChoice {", "GrowingChoice { New,"),
    ("Port: Clone {", "Port: Clone { fn new(&self) {}"),
    ("const OLD: u8;", "const OLD: u8 = 0;"),
]


def run(program, directory, name, *options):
    command = [*program, f"{directory}/{name}.rs", "--edition=2024", "--crate-type=lib", "--cap-lints=allow", f"--out-dir={directory}", f"-L{directory}"]
    externs = ["--extern=inner"] if name == "outer" else []
    subprocess.run([*command, *externs, *options], check=True, env={**os.environ, "RUSTC_BOOTSTRAP": "1"})


def compile_with(directory, changes):
    sources = dict(RELEASED)
    for old, new, *_ in changes:
        (name,) = [name for name, text in RELEASED.items() for _ in range(text.count(old))]
        sources[name] = sources[name].replace(old, new)
    for name, text in sources.items():
        (directory / f"{name}.rs").write_text(text)
        run(["rustc"], directory, name, "--emit=metadata")
    return Compiler(directory, "2024", {name: directory / f"lib{name}.rmeta" for name in sources}, {directory})


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    directory = tmp_path_factory.mktemp("release")
    compile_with(directory, [])
    for name in RELEASED:
        run(["rustdoc"], directory, name, "-Zunstable-options", "--output-format=json", "--document-hidden-items")
    return Release(directory)


def test_every_break_is_reported_and_hides_no_other(release, tmp_path):
    broken = broken_paths(release, compile_with(tmp_path, BREAKS))
    assert {path for path in broken if not path.startswith("outer::module::")} == {path for _, _, path in BREAKS}
    assert broken["outer::Port"] == "new items without a default: new"


def test_additions_and_changes_of_an_internal_library_pass(release, tmp_path):
    assert broken_paths(release, compile_with(tmp_path, COMPATIBLE)) == {}
