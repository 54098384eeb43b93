//! Locates the repository's root, the target folder and the files that git tracks, and reads `cargo metadata`.
//!
//! Must not do: judge. Rules are in `tidy`.

use cargo_metadata::{DependencyKind, MetadataCommand, NodeDep};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the repository's root, which is the parent of this crate. Prefers the path from `cargo run`, because the
/// compiled-in one may belong to another working tree with the same target folder.
pub(crate) fn root() -> PathBuf {
    root_from(std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from))
}

/// Returns the root, given the crate folder that cargo has reported. The folder of any other crate is ignored.
fn root_from(told: Option<PathBuf>) -> PathBuf {
    let compiled = Path::new(env!("CARGO_MANIFEST_DIR"));
    let here = told
        .filter(|told| told.file_name() == compiled.file_name())
        .unwrap_or_else(|| compiled.to_path_buf());
    here.parent()
        .expect("this crate lies in a folder of the repository")
        .to_path_buf()
}

/// Runs git in `root` and returns its output without trailing whitespace.
pub(crate) fn git(root: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("git")
        .args(arguments)
        .current_dir(root)
        .output();
    let output = output.map_err(|error| format!("cannot start git: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "`git {}` failed: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }

    Ok(String::from_utf8_lossy(&output.stdout)
        .trim_end()
        .to_owned())
}

/// Returns every file that git tracks or would track, as a path from the root with `/`.
pub(crate) fn files(root: &Path) -> Result<Vec<String>, String> {
    let mut files: Vec<String> = git(
        root,
        &[
            "ls-files",
            "--cached",
            "--others",
            "--exclude-standard",
            "-z",
        ],
    )?
    .split_terminator('\0')
    .map(str::to_owned)
    .filter(|name| root.join(name).is_file())
    .collect();
    files.sort();
    files.dedup();
    Ok(files)
}

/// One dependency that a package declares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dependency {
    /// The other package.
    pub(crate) name: String,
    /// Only for tests and examples.
    pub(crate) dev: bool,
}

/// One package of the dependency graph.
#[derive(Clone, Debug)]
pub(crate) struct Package {
    /// The id in cargo's messages.
    pub(crate) id: String,
    /// Its name.
    pub(crate) name: String,
    /// Its version.
    pub(crate) version: String,
    /// Its folder from the root, for a member; empty otherwise.
    pub(crate) folder: String,
    /// The licence expression, if it states one.
    pub(crate) license: Option<String>,
    /// The dependencies that the package declares.
    pub(crate) dependencies: Vec<Dependency>,
    /// Ids of the packages that are compiled into it, tests apart.
    pub(crate) linked: Vec<String>,
    /// Whether it is a member of the workspace.
    pub(crate) member: bool,
}

impl Package {
    fn new(workspace: &cargo_metadata::Metadata, package: &cargo_metadata::Package) -> Package {
        let member = workspace.workspace_members.contains(&package.id);
        let manifest = package
            .manifest_path
            .strip_prefix(&workspace.workspace_root);
        let folder = match manifest.ok().and_then(|manifest| manifest.parent()) {
            Some(folder) if member => folder.to_string(),
            _ => String::new(),
        };

        let dependencies = package.dependencies.iter().map(|dependency| Dependency {
            name: dependency.name.clone(),
            dev: dependency.kind == DependencyKind::Development,
        });
        let graph = workspace
            .resolve
            .as_ref()
            .expect("dependencies were requested");
        let linked = graph[&package.id]
            .deps
            .iter()
            .filter(|edge| is_linked(edge));

        Package {
            id: package.id.to_string(),
            name: package.name.to_string(),
            version: package.version.to_string(),
            folder,
            license: package.license.clone(),
            dependencies: dependencies.collect(),
            linked: linked.map(|edge| edge.pkg.to_string()).collect(),
            member,
        }
    }
}

/// Returns whether a dependency serves more than tests.
fn is_linked(edge: &NodeDep) -> bool {
    edge.dep_kinds
        .iter()
        .any(|info| info.kind != DependencyKind::Development)
}

/// The workspace as `cargo metadata` describes it.
#[derive(Clone, Debug)]
pub(crate) struct Metadata {
    /// All packages that the lock file resolves to.
    pub(crate) packages: Vec<Package>,
    /// The folder for everything built.
    pub(crate) target: PathBuf,
}

impl Metadata {
    /// Runs `cargo metadata`.
    pub(crate) fn read(root: &Path) -> Result<Metadata, String> {
        let workspace = MetadataCommand::new()
            .current_dir(root)
            .exec()
            .map_err(|error| error.to_string())?;

        let packages = workspace.packages.iter();
        Ok(Metadata {
            packages: packages
                .map(|package| Package::new(&workspace, package))
                .collect(),
            target: workspace.target_directory.into(),
        })
    }

    /// Names of everything compiled into a package, directly or not.
    pub(crate) fn reach(&self, package: &Package) -> BTreeSet<&str> {
        let by_id: BTreeMap<&str, &Package> = self
            .packages
            .iter()
            .map(|package| (package.id.as_str(), package))
            .collect();
        let mut names = BTreeSet::new();
        let mut open = vec![package];

        while let Some(package) = open.pop() {
            for linked in package
                .linked
                .iter()
                .filter_map(|id| by_id.get(id.as_str()))
            {
                if names.insert(linked.name.as_str()) {
                    open.push(linked);
                }
            }
        }
        names
    }

    /// Returns the members of the workspace.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter().filter(|package| package.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_tells_members_folders_and_kinds_of_dependencies() {
        let metadata = Metadata::read(&root()).expect("this workspace");
        let named = |name| {
            metadata
                .packages
                .iter()
                .find(|package| package.name == name)
                .expect(name)
        };

        let queue = named("packhorse-queue");
        let proptest = Dependency {
            name: "proptest".into(),
            dev: true,
        };
        assert!(queue.member);
        assert_eq!(queue.folder, "core/queue");
        assert!(queue.dependencies.contains(&proptest));
        assert!(metadata.reach(queue).contains("bytes"));
        assert!(!metadata.reach(queue).contains("proptest"));

        assert!(!named("bytes").member);
        assert_eq!(named("bytes").folder, "");
    }

    #[test]
    fn the_root_holds_this_crate() {
        assert!(root().join("xtask/Cargo.toml").is_file());
    }

    #[test]
    fn the_root_is_that_of_the_tree_in_which_cargo_runs() {
        let compiled = root_from(None);
        assert!(compiled.join("xtask/Cargo.toml").is_file());
        assert_eq!(
            root_from(Some("/another/tree/xtask".into())),
            Path::new("/another/tree")
        );
        assert_eq!(
            root_from(Some("/another/tree/core/queue".into())),
            compiled,
            "who started it is another crate"
        );
    }
}
