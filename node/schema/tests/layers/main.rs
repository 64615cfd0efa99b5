//! No crate has an import cycle between its folders and files, and the core does not use its
//! operations.
//!
//! The children of each module must have an order in which every child uses only those after it.
//! The items of `lib.rs` count as one more child of the root, because shared types there would hide
//! a cycle.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test"
)]

mod tree;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::Path,
};

use self::tree::{ModulePath, Tree};

const ROOT_FILE: &str = "(root file)";

/// For each child of one module: the siblings that it uses, and where.
type Graph = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

fn graphs(tree: &Tree) -> BTreeMap<ModulePath, Graph> {
    let mut graphs = BTreeMap::<ModulePath, Graph>::new();
    for (user, module) in &tree.0 {
        // A module re-exports its deprecated names from `compat`, which refers to their
        // replacements in that module.
        if user.first().is_some_and(|first| first == "compat") {
            continue;
        }
        for path in &module.used {
            let Some(owner) = tree.owner(user, path) else {
                continue;
            };
            let common = user.iter().zip(&owner).take_while(|(a, b)| a == b).count();
            let child = |module: &ModulePath| match module.get(common) {
                None if common == 0 => Some(ROOT_FILE.to_owned()),
                child => child.cloned(),
            };
            if let (Some(from), Some(to)) = (child(user), child(&owner))
                && from != to
            {
                let graph = graphs.entry(user[..common].to_vec()).or_default();
                let uses = graph.entry(from).or_default().entry(to).or_default();
                uses.insert(format!("{} uses {}", user.join("::"), path.join("::")));
            }
        }
    }
    graphs
}

fn reachable<'g>(graph: &'g Graph, start: &str) -> BTreeSet<&'g str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![start]);
    while let Some(next) = open.pop() {
        for used in graph.get(next).into_iter().flat_map(BTreeMap::keys) {
            if found.insert(used.as_str()) {
                open.push(used);
            }
        }
    }
    found
}

/// Each set of children that all reach each other.
fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&str>> {
    let cycle_of = |start: &String| {
        let mut members = reachable(graph, start);
        members.retain(|member| reachable(graph, member).contains(start.as_str()));
        members
    };
    let cycles = graph.keys().map(cycle_of);
    cycles.filter(|members| !members.is_empty()).collect()
}

/// Every cycle, with the imports between its members; empty if there is none.
fn report(name: &str, tree: &Tree) -> String {
    let mut text = String::new();
    for (parent, graph) in graphs(tree) {
        for members in cycles(&graph) {
            writeln!(text, "cycle in {name}/{}: {members:?}", parent.join("/")).unwrap();
            for from in &members {
                let inside = graph[*from].iter();
                for (to, uses) in inside.filter(|(to, _)| members.contains(to.as_str())) {
                    let some: Vec<_> = uses.iter().take(3).map(String::as_str).collect();
                    let (count, some) = (uses.len(), some.join(", "));
                    writeln!(text, "    {from} -> {to} ({count}): {some}").unwrap();
                }
            }
        }
    }
    text
}

#[test]
fn no_crate_has_an_import_cycle() {
    // Cargo starts a test in the directory of its package.
    let top = Path::new("../..");
    let manifest = fs::read_to_string(top.join("Cargo.toml")).unwrap();
    let (_, members) = manifest.split_once("\nmembers = [").unwrap();
    let (members, _) = members.split_once(']').unwrap();
    let mut found = String::new();
    for member in members.split('"').skip(1).step_by(2) {
        let roots = ["lib.rs", "main.rs"].map(|file| top.join(member).join("src").join(file));
        assert!(roots.iter().any(|root| root.exists()), "{member}");
        for root in roots.iter().filter(|root| root.exists()) {
            found += &report(&format!("{member}/src"), &Tree::read(root));
        }
    }
    assert!(
        found.is_empty(),
        "move what both sides need into a module below them:\n{found}"
    );
}

/// What keeps `operations` out of an audit of the core: only the crate's root names it, to
/// re-export it, and it adds no inherent method to a type of the core, which no path would show.
#[test]
fn the_rest_of_the_core_does_not_use_its_operations() {
    let tree = Tree::read(Path::new("../../api/core/src/lib.rs"));
    let graphs = graphs(&tree);
    let top = &graphs[&ModulePath::new()];
    assert!(top["operations"].contains_key("state"));
    let uses = top.values().filter_map(|used| used.get("operations"));
    let uses: Vec<_> = uses.flatten().collect();
    assert!(
        uses.is_empty(),
        "move what the core needs out of operations: {uses:#?}"
    );

    let is_operation = |module: &ModulePath| module.first().is_some_and(|it| it == "operations");
    for (path, module) in tree.0.iter().filter(|(path, _)| is_operation(path)) {
        for extended in &module.extended {
            let owner = tree.owner(path, extended);
            assert!(
                owner.is_some_and(|owner| is_operation(&owner)),
                "{path:?} extends {extended:?}"
            );
        }
    }
}

#[test]
fn cycles_are_found_however_they_are_written() {
    let a = "mod a { use crate::b::B; pub struct A; }";
    for (rest, is_cycle) in [
        ("mod b { pub struct B; }", false),
        ("mod b { use super::a::A; pub struct B; }", true),
        ("mod b { pub struct B(crate::a::A); }", true),
        ("mod b { use crate::a; pub struct B(a::A); }", true),
        ("mod b { use crate::a::*; pub struct B; }", true),
        ("mod b { pub struct B; fn f() { g!(crate::a::A); } }", true),
        (
            "mod b { pub struct B; fn f() { use crate::{a::A}; } }",
            true,
        ),
        ("mod b { pub struct B; mod c { use crate::a::A; } }", true),
        ("pub use a::A; mod b { use crate::A; pub struct B; }", true),
        ("pub use a::*; mod b { use crate::A; pub struct B; }", true),
        ("struct R(a::A); mod b { pub struct B(crate::R); }", true),
        ("struct R; mod b { pub struct B(crate::R); }", false),
        (
            "mod b { pub struct B; #[cfg(test)] mod tests { use crate::a::A; } }",
            false,
        ),
    ] {
        let found = report("test", &Tree::parse(&format!("{a} {rest}")));
        assert_eq!(!found.is_empty(), is_cycle, "{rest}\n{found}");
    }
}
