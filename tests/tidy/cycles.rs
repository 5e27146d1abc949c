//! Finds dependency cycles between the modules of a crate. A module in a cycle cannot be read,
//! tested or moved on its own.
//!
//! A module is a file. Cycles between a module and its parent are allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The modules that each module uses, by their paths in the crate.
type Uses = BTreeMap<String, BTreeSet<String>>;

/// Every cycle among the modules of a crate, as the set of its modules.
pub(crate) fn cycles(root: &Path, sources: &[(PathBuf, String)]) -> Vec<Vec<String>> {
    let uses = uses(root, sources);
    let reached: BTreeMap<_, _> = (uses.keys())
        .map(|module| (module.as_str(), reached(&uses, module)))
        .collect();
    let mut found = Vec::new();
    let mut placed = BTreeSet::new();
    for module in uses.keys() {
        let cycle: Vec<String> = (reached[module.as_str()].iter())
            .filter(|other| reached[other.as_str()].contains(module))
            .cloned()
            .collect();
        if !cycle.is_empty() && placed.insert(cycle.clone()) {
            found.push(cycle);
        }
    }
    found
}

/// The transitive dependencies of a module. They include the module itself if it is in a cycle.
fn reached(uses: &Uses, module: &str) -> BTreeSet<String> {
    let mut reached = BTreeSet::new();
    let mut next = vec![module];
    while let Some(module) = next.pop() {
        for used in &uses[module] {
            if reached.insert(used.clone()) {
                next.push(used);
            }
        }
    }
    reached
}

fn uses(root: &Path, sources: &[(PathBuf, String)]) -> Uses {
    let modules: BTreeMap<String, &str> = (sources.iter())
        .filter_map(|(path, text)| Some((module(path.strip_prefix(root).ok()?)?, text.as_str())))
        .collect();
    let of = |(module, text): (&String, &&str)| {
        let mut used: BTreeSet<String> = (paths(module, text).into_iter())
            .filter_map(|path| owner(&path, &modules))
            .collect();
        used.retain(|used| !is_within(module, used));
        (module.clone(), used)
    };
    modules.iter().map(of).collect()
}

/// Returns the module path of a file, or `None` for tests and crate roots.
pub(crate) fn module(file: &Path) -> Option<String> {
    let path = file.with_extension("");
    let names: Vec<&str> = path.iter().filter_map(|name| name.to_str()).collect();
    let is_test = |name: &&str| name.ends_with("tests");
    if names.iter().any(is_test) || matches!(names[..], ["lib" | "main"]) {
        return None;
    }
    let names = names.strip_suffix(&["mod"]).unwrap_or(&names);
    Some(names.join("::"))
}

fn is_within(module: &str, parent: &str) -> bool {
    module == parent || module.starts_with(&format!("{parent}::"))
}

/// The module that contains the item at `path`.
fn owner(path: &[String], modules: &BTreeMap<String, &str>) -> Option<String> {
    (1..=path.len())
        .rev()
        .map(|length| path[..length].join("::"))
        .find(|path| modules.contains_key(path))
}

/// All crate-internal paths in a module's code, relative to the crate root.
pub(crate) fn paths(module: &str, text: &str) -> Vec<Vec<String>> {
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap_or(text);
    let code: String = text
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .collect::<Vec<_>>()
        .join(" ");
    let here: Vec<String> = module.split("::").map(str::to_owned).collect();
    let mut paths = Vec::new();
    for (keyword, base) in [("crate::", &[][..]), ("super::", &here[..here.len() - 1])] {
        for (at, _) in code.match_indices(keyword) {
            let mut base = base.to_vec();
            let mut rest = &code[at + keyword.len()..];
            while let Some(further) = rest.strip_prefix("super::") {
                base.pop();
                rest = further;
            }
            parse_paths(base, rest, &mut paths);
        }
    }
    paths
}

/// Parses a path, or each path of a group in braces.
fn parse_paths(mut path: Vec<String>, mut rest: &str, paths: &mut Vec<Vec<String>>) {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    loop {
        if let Some(group) = rest.strip_prefix('{') {
            let end = group.find('}').unwrap_or(group.len());
            for name in group[..end].split(',') {
                parse_paths(path.clone(), name.trim(), paths);
            }
            return;
        }
        let end = rest.find(|letter| !is_part(letter)).unwrap_or(rest.len());
        path.push(rest[..end].to_owned());
        match rest[end..].strip_prefix("::") {
            Some(further) => rest = further,
            None => return paths.push(path),
        }
    }
}
