//! Sets `STRONGROOM_VERSION_LINE`: what `strongroom version` prints, with the commit that is being
//! built. `STRONGROOM_BUILD_TIME` is the Unix time of that commit, so builds are reproducible.
//!
//! A build from a source archive has no git history; `STRONGROOM_COMMIT` in its environment names
//! the commit then.

use std::{env, path::Path, process::Command, time::UNIX_EPOCH};

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=STRONGROOM_COMMIT");
    if let Some(given) = env::var("STRONGROOM_COMMIT")
        .ok()
        .filter(|it| !it.is_empty())
    {
        return Some(given);
    }
    // An archive may have been unpacked inside another project's checkout.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD", "packed-refs"]
        .into_iter()
        .chain(branch.as_deref())
    {
        // Cargo would run this script at every build for a file that does not exist.
        let path = git(&["rev-parse", "--git-path", name]);
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn build_time() -> Option<String> {
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let commit_time = || {
        git(&["ls-files", "--error-unmatch", "build.rs"])?;
        git(&["log", "-1", "--no-show-signature", "--format=%ct"])
    };
    // `git archive` gives every file the time of the commit.
    let archive_time = || {
        let modified = Path::new("build.rs").metadata().ok()?.modified().ok()?;
        Some(
            modified
                .duration_since(UNIX_EPOCH)
                .ok()?
                .as_secs()
                .to_string(),
        )
    };
    let given = env::var("SOURCE_DATE_EPOCH")
        .ok()
        .filter(|time| time != "0");
    given.or_else(commit_time).or_else(archive_time)
}

fn main() {
    let time = build_time().unwrap_or_default();
    println!("cargo::rustc-env=STRONGROOM_BUILD_TIME={time}");
    let version = env!("CARGO_PKG_VERSION");
    let commit = commit().unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=STRONGROOM_VERSION_LINE=Strongroom v{version} ({commit})");
}
