//! Builds ordered maps and sets by insertion.

/// Like [`Iterator::collect`]. For a B-tree, `collect` compiles a sort and a bulk loader for each caller, which is a
/// large share of this crate's build time.
pub(crate) fn collect_tree<T, C: Default + Extend<T>>(items: impl IntoIterator<Item = T>) -> C {
    let mut tree = C::default();
    tree.extend(items);
    tree
}
