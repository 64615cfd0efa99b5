//! `print_schema [WORKSPACE]` prints the schema of a workspace's current sources.

use std::{env, path::Path, process::ExitCode};

use strongroom_schema::{ParsedWorkspace, WorkspaceSources, extract};

fn main() -> ExitCode {
    let root = env::args().nth(1).unwrap_or_else(|| ".".to_owned());
    let schema = WorkspaceSources::read(Path::new(&root))
        .and_then(|sources| ParsedWorkspace::parse(&sources))
        .and_then(|workspace| extract(&workspace));
    match schema {
        Ok(schema) => {
            print!("{schema}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
