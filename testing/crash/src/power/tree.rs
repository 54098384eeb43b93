//! The directory tree, both as processes see it and as it is on the medium.
//!
//! It gives only the guarantees of POSIX:
//!
//! - A directory change is durable once its directory is synced. For a rename, either of the two directories is enough.
//! - A rename is atomic.
//! - The changes of one directory become durable in order. Those of different directories become durable in any order,
//!   except that a change requires the earlier changes to the same file or the same name.
//! - Syncing a file or directory does not make its own name durable.

use super::content::Content;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

/// An inode number. Numbers are never reused.
pub(crate) type Node = u64;

/// The root directory of the mount.
pub(crate) const ROOT: Node = 1;

/// The entries of a directory, by name.
pub(crate) type Entries = BTreeMap<Vec<u8>, Node>;

#[derive(Debug, Default)]
pub(crate) struct Folder {
    pub(crate) live: Entries,
    durable: Entries,
}

#[derive(Debug)]
pub(crate) enum Body {
    File(Content),
    Folder(Folder),
}

#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) body: Body,
    /// The most recent path below the mount, for messages and for matching faults.
    pub(crate) path: String,
    /// Number of open handles.
    pub(crate) opens: u32,
    /// Time of the last write.
    pub(crate) written: SystemTime,
}

/// A directory change that is not yet durable.
#[derive(Debug)]
struct Change {
    folder: Node,
    name: Vec<u8>,
    node: Node,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Add,
    Remove,
    /// The entry was moved here from this directory and name.
    Rename {
        folder: Node,
        name: Vec<u8>,
    },
}

impl Change {
    fn names(&self) -> impl Iterator<Item = (Node, &[u8])> {
        let from = match &self.kind {
            Kind::Rename { folder, name } => Some((*folder, &name[..])),
            _ => None,
        };
        std::iter::once((self.folder, &self.name[..])).chain(from)
    }

    fn needs(&self, earlier: &Change) -> bool {
        self.folder == earlier.folder
            || self.node == earlier.node
            || self
                .names()
                .any(|name| earlier.names().any(|other| name == other))
    }
}

/// The reason why a directory operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    NotFound,
    Exists,
    NotFolder,
    IsFolder,
    NotEmpty,
}

/// All files and directories, and the directory changes that are not yet durable.
#[derive(Debug)]
pub(crate) struct Tree {
    items: BTreeMap<Node, Item>,
    pending: Vec<Change>,
    next: Node,
}

impl Tree {
    pub(crate) fn new() -> Tree {
        let root = Item {
            body: Body::Folder(Folder::default()),
            path: String::new(),
            opens: 0,
            written: SystemTime::now(),
        };
        Tree {
            items: BTreeMap::from([(ROOT, root)]),
            pending: Vec::new(),
            next: ROOT + 1,
        }
    }

    pub(crate) fn item(&self, node: Node) -> Result<&Item, Refused> {
        self.items.get(&node).ok_or(Refused::NotFound)
    }

    pub(crate) fn item_mut(&mut self, node: Node) -> Result<&mut Item, Refused> {
        self.items.get_mut(&node).ok_or(Refused::NotFound)
    }

    pub(crate) fn file(&mut self, node: Node) -> Result<&mut Content, Refused> {
        match &mut self.item_mut(node)?.body {
            Body::File(content) => Ok(content),
            Body::Folder(_) => Err(Refused::IsFolder),
        }
    }

    pub(crate) fn folder(&mut self, node: Node) -> Result<&mut Folder, Refused> {
        match &mut self.item_mut(node)?.body {
            Body::Folder(folder) => Ok(folder),
            Body::File(_) => Err(Refused::NotFolder),
        }
    }

    pub(crate) fn lookup(&mut self, folder: Node, name: &[u8]) -> Result<Node, Refused> {
        self.folder(folder)?
            .live
            .get(name)
            .copied()
            .ok_or(Refused::NotFound)
    }

    fn path(&self, folder: Node, name: &[u8]) -> String {
        let above = self.items.get(&folder).map_or("", |item| &item.path);
        let slash = if above.is_empty() { "" } else { "/" };
        format!("{above}{slash}{}", String::from_utf8_lossy(name))
    }

    /// Creates a file or directory.
    pub(crate) fn add(&mut self, folder: Node, name: &[u8], body: Body) -> Result<Node, Refused> {
        if self.folder(folder)?.live.contains_key(name) {
            return Err(Refused::Exists);
        }
        let node = self.next;
        let path = self.path(folder, name);
        self.next += 1;
        let item = Item {
            body,
            path,
            opens: 0,
            written: SystemTime::now(),
        };
        self.items.insert(node, item);
        self.folder(folder)?.live.insert(name.to_vec(), node);
        self.pending.push(Change {
            folder,
            name: name.to_vec(),
            node,
            kind: Kind::Add,
        });
        Ok(node)
    }

    /// Removes a file or an empty directory.
    pub(crate) fn remove(
        &mut self,
        folder: Node,
        name: &[u8],
        is_folder: bool,
    ) -> Result<(), Refused> {
        let node = self.lookup(folder, name)?;
        match &self.item(node)?.body {
            Body::Folder(_) if !is_folder => return Err(Refused::IsFolder),
            Body::File(_) if is_folder => return Err(Refused::NotFolder),
            Body::Folder(inner) if !inner.live.is_empty() => return Err(Refused::NotEmpty),
            _ => {}
        }

        self.folder(folder)?.live.remove(name);
        self.pending.push(Change {
            folder,
            name: name.to_vec(),
            node,
            kind: Kind::Remove,
        });
        self.sweep();
        Ok(())
    }

    /// Renames a file, replacing the target if it exists.
    pub(crate) fn rename(&mut self, from: (Node, &[u8]), to: (Node, &[u8])) -> Result<(), Refused> {
        let (old_folder, old_name) = from;
        let (new_folder, new_name) = to;

        let node = self.lookup(old_folder, old_name)?;
        if self.folder(new_folder)?.live.get(new_name) == Some(&node) {
            return Ok(());
        }
        // Only files can be renamed.
        self.file(node)?;

        self.folder(old_folder)?.live.remove(old_name);
        self.folder(new_folder)?
            .live
            .insert(new_name.to_vec(), node);
        self.item_mut(node)?.path = self.path(new_folder, new_name);

        let kind = Kind::Rename {
            folder: old_folder,
            name: old_name.to_vec(),
        };
        self.pending.push(Change {
            folder: new_folder,
            name: new_name.to_vec(),
            node,
            kind,
        });
        self.sweep();
        Ok(())
    }

    /// Makes the changes of a directory durable.
    pub(crate) fn sync(&mut self, folder: Node) {
        let chosen = self
            .pending
            .iter()
            .map(|change| change.names().any(|(parent, _)| parent == folder))
            .collect();
        self.make_durable(chosen);
        self.sweep();
    }

    /// Returns the number of directory changes that are not yet durable.
    pub(crate) fn unsynced(&self) -> usize {
        self.pending.len()
    }

    /// Applies a power cut. `below(n)` chooses how many of a directory's `n` unsynced changes survive. Returns the
    /// numbers of changes that were kept and undone.
    pub(crate) fn cut(&mut self, mut below: impl FnMut(usize) -> usize) -> (usize, usize) {
        let all = self.pending.len();
        let folders: BTreeSet<Node> = self.pending.iter().map(|change| change.folder).collect();
        let mut chosen = vec![false; all];
        for folder in folders {
            let of: Vec<usize> = (0..all)
                .filter(|index| self.pending[*index].folder == folder)
                .collect();
            let kept = below(of.len());
            for index in of.iter().take(kept) {
                chosen[*index] = true;
            }
        }

        self.make_durable(chosen);
        let undone = self.pending.len();
        self.pending.clear();
        for item in self.items.values_mut() {
            item.opens = 0;
            if let Body::Folder(folder) = &mut item.body {
                folder.live = folder.durable.clone();
            }
        }

        self.sweep();
        self.update_paths(ROOT);
        (all - undone, undone)
    }

    /// Recomputes the paths after a cut, which may have undone renames.
    fn update_paths(&mut self, folder: Node) {
        let Ok(Folder { live, .. }) = self.folder(folder) else {
            return;
        };
        for (name, node) in live.clone() {
            let path = self.path(folder, &name);
            if let Ok(item) = self.item_mut(node) {
                item.path = path;
            }
            self.update_paths(node);
        }
    }

    /// Makes the chosen changes durable, together with the changes that they require.
    fn make_durable(&mut self, mut chosen: Vec<bool>) {
        for later in (0..chosen.len())
            .rev()
            .filter(|index| chosen[*index])
            .collect::<Vec<_>>()
        {
            self.choose_needed(later, &mut chosen);
        }

        let mut chosen = chosen.into_iter();
        let (durable, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|_| chosen.next() == Some(true));
        self.pending = rest;

        for Change {
            folder,
            name,
            node,
            kind,
        } in durable
        {
            if let Kind::Rename { folder, name } = &kind
                && let Ok(from) = self.folder(*folder)
            {
                from.durable.remove(name);
            }
            let Ok(at) = self.folder(folder) else {
                continue;
            };
            match kind {
                Kind::Remove => drop(at.durable.remove(&name)),
                Kind::Add | Kind::Rename { .. } => drop(at.durable.insert(name, node)),
            }
        }
    }

    fn choose_needed(&self, later: usize, chosen: &mut [bool]) {
        for earlier in (0..later).rev() {
            if !chosen[earlier] && self.pending[later].needs(&self.pending[earlier]) {
                chosen[earlier] = true;
                self.choose_needed(earlier, chosen);
            }
        }
    }

    /// Frees the files and directories that are not open and have no visible, durable or pending name.
    pub(crate) fn sweep(&mut self) {
        let mut named: BTreeSet<Node> = self.pending.iter().map(|change| change.node).collect();
        named.insert(ROOT);
        for item in self.items.values() {
            if let Body::Folder(Folder { live, durable }) = &item.body {
                named.extend(live.values().chain(durable.values()));
            }
        }
        self.items
            .retain(|node, item| item.opens > 0 || named.contains(node));
    }

    /// Returns all files, in order of creation.
    pub(crate) fn files_mut(&mut self) -> impl Iterator<Item = &mut Content> {
        self.items
            .values_mut()
            .filter_map(|item| match &mut item.body {
                Body::File(content) => Some(content),
                Body::Folder(_) => None,
            })
    }

    /// Returns all files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &Content> {
        self.items.values().filter_map(|item| match &item.body {
            Body::File(content) => Some(content),
            Body::Folder(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> Body {
        Body::File(Content::default())
    }

    fn folder() -> Body {
        Body::Folder(Folder::default())
    }

    fn names(tree: &mut Tree, folder: Node) -> Vec<String> {
        let live = tree
            .folder(folder)
            .map(|folder| folder.live.clone())
            .unwrap_or_default();
        live.keys()
            .map(|name| String::from_utf8_lossy(name).into_owned())
            .collect()
    }

    /// Returns a tree with two durable directories.
    fn tree() -> (Tree, Node, Node) {
        let mut tree = Tree::new();
        let a = tree.add(ROOT, b"a", folder()).unwrap();
        let b = tree.add(ROOT, b"b", folder()).unwrap();
        tree.sync(ROOT);
        (tree, a, b)
    }

    fn lose_all(tree: &mut Tree) -> (usize, usize) {
        tree.cut(|_| 0)
    }

    #[test]
    fn names_are_durable_once_their_directory_is_synced() {
        let (mut tree, a, b) = tree();
        tree.add(a, b"1", file()).unwrap();
        tree.add(b, b"2", file()).unwrap();
        tree.sync(a);
        tree.add(a, b"3", file()).unwrap();
        assert_eq!(lose_all(&mut tree), (0, 2));
        assert_eq!(names(&mut tree, a), ["1"]);
        assert!(names(&mut tree, b).is_empty());
    }

    #[test]
    fn a_directory_whose_parent_was_not_synced_is_lost_with_its_contents() {
        let mut tree = Tree::new();
        let data = tree.add(ROOT, b"data", folder()).unwrap();
        tree.add(data, b"1", file()).unwrap();
        tree.sync(data);
        lose_all(&mut tree);
        assert_eq!(names(&mut tree, ROOT), Vec::<String>::new());
        assert!(tree.item(data).is_err());
    }

    #[test]
    fn changes_of_a_folder_are_kept_in_their_order() {
        for kept in 0..=3 {
            let (mut tree, a, _) = tree();
            for name in [b"1", b"2", b"3"] {
                tree.add(a, name, file()).unwrap();
            }
            assert_eq!(tree.cut(|n| kept.min(n)), (kept, 3 - kept));
            assert_eq!(names(&mut tree, a), ["1", "2", "3"][..kept]);
        }
    }

    #[test]
    fn a_rename_between_directories_is_atomic() {
        for synced in [None, Some(true), Some(false)] {
            let (mut tree, a, b) = tree();
            tree.add(a, b"1", file()).unwrap();
            tree.rename((a, b"1"), (b, b"2")).unwrap();
            match synced {
                None => {}
                Some(true) => tree.sync(b),
                Some(false) => tree.sync(a),
            }
            lose_all(&mut tree);
            let expected: &[&str] = if synced.is_some() { &["2"] } else { &[] };
            assert_eq!(names(&mut tree, b), expected, "{synced:?}");
            assert_eq!(names(&mut tree, a), Vec::<String>::new());
        }
    }

    #[test]
    fn reusing_a_name_requires_the_change_that_freed_it() {
        let (mut tree, a, b) = tree();
        let first = tree.add(a, b"1", file()).unwrap();
        tree.sync(a);
        tree.rename((a, b"1"), (b, b"2")).unwrap();
        tree.add(a, b"1", file()).unwrap();
        // Making the reused name durable must not lose the file that had it before.
        tree.sync(a);
        lose_all(&mut tree);
        assert_eq!(tree.lookup(b, b"2"), Ok(first));
        assert_ne!(tree.lookup(a, b"1"), Ok(first));
    }

    #[test]
    fn an_unlinked_file_may_return_with_its_contents() {
        let (mut tree, a, _) = tree();
        let node = tree.add(a, b"1", file()).unwrap();
        tree.file(node).unwrap().write(0, b"here", 1);
        let number = tree.file(node).unwrap().number();
        tree.file(node).unwrap().sync(number);
        tree.sync(a);
        tree.remove(a, b"1", false).unwrap();
        assert_eq!(names(&mut tree, a), Vec::<String>::new());

        lose_all(&mut tree);
        assert_eq!(tree.file(node).unwrap().read(0, 9), b"here");
        tree.remove(a, b"1", false).unwrap();
        tree.sync(a);
        assert!(
            tree.item(node).is_err(),
            "nothing is kept of what has no name"
        );
    }
}
