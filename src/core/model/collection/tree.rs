//! A B-tree of runs whose clones share their nodes. A change copies the shared nodes on its path, and no others.

use std::ops::{Add, Range};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::model::cache_line::fetch;
use crate::model::patch::{put_difference, unshared};

/// Some encoded entries: a leaf.
#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) entries: Bytes,
    pub(super) len: usize,
}

/// The size of some runs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Extent {
    pub(super) runs: usize,
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// A sequence of runs. With a single run it allocates nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct Tree(Option<Node>);

#[derive(Debug, Clone)]
enum Node {
    Leaf(Run),
    /// An inner node. It has at least one child, and all its children have the same height.
    Branch(Arc<Vec<Self>>, Extent),
}

impl Tree {
    pub(super) fn of(runs: Vec<Run>) -> Self {
        let mut level = Vec::from_iter(runs.into_iter().map(Node::Leaf));
        while level.len() > 1 {
            let count = level.len().div_ceil(CHILDREN);
            let mut nodes = level.into_iter();
            level = (0..count)
                .map(|_| Node::branch(nodes.by_ref().take(CHILDREN).collect()))
                .collect();
        }
        Self(level.pop())
    }

    pub(super) fn extent(&self) -> Extent {
        self.0.as_ref().map_or_default(Node::extent)
    }

    /// The first run that ends behind `target` by some measure, or else the last one; and the extent of those before it.
    pub(super) fn seek(
        &self,
        target: usize,
        measure: impl Fn(Extent) -> usize,
    ) -> Option<(&Run, Extent)> {
        let mut node = self.0.as_ref()?;
        let mut before = Extent::default();
        loop {
            match node {
                Node::Leaf(run) => return Some((run, before)),
                Node::Branch(children, _) => {
                    node = &children[choose(children, &mut before, target, &measure)];
                }
            }
        }
    }

    /// The last run for which this is true, or else the first one; and its number. Such runs must come first.
    pub(super) fn last_where(&self, mut is_so: impl FnMut(&Run) -> bool) -> Option<(&Run, usize)> {
        let mut node = self.0.as_ref()?;
        let mut number = 0;
        loop {
            match node {
                Node::Leaf(run) => return Some((run, number)),
                Node::Branch(children, _) => {
                    for child in &children[1..] {
                        match child {
                            Node::Leaf(run) => fetch(&*run.entries),
                            Node::Branch(below, _) => fetch(below.as_slice()),
                        }
                    }
                    let place = children[1..].partition_point(|child| is_so(child.first()));
                    number += extent_of(&children[..place]).runs;
                    node = &children[place];
                }
            }
        }
    }

    pub(super) fn get(&self, number: usize) -> Option<&Run> {
        let (run, before) = self.seek(number, |extent| extent.runs)?;
        (before.runs == number).then_some(run)
    }

    pub(super) fn iter_from(&self, number: usize) -> impl Iterator<Item = &Run> + Clone {
        (number..self.extent().runs).map_while(|number| self.get(number))
    }

    /// Replaces runs, in O(log n) time for each.
    pub(super) fn splice(&mut self, range: Range<usize>, new: impl IntoIterator<Item = Run>) {
        let mut number = range.start;
        for run in new {
            self.edit(number, usize::from(number < range.end), Some(run));
            number += 1;
        }
        for _ in number..range.end {
            self.edit(number, 1, None);
        }
    }

    /// Adds the changes since an earlier state, which begins at this offset. Shared nodes are not looked into.
    pub(super) fn put_difference(&self, before: &Self, offset: usize, out: &mut BytesMut) {
        compare(
            &Vec::from_iter(&before.0),
            &Vec::from_iter(&self.0),
            offset,
            out,
        );
    }

    /// Removes one run or none, and adds one or none.
    fn edit(&mut self, number: usize, removed: usize, added: Option<Run>) {
        let mut root = match self.0.take() {
            Some(root @ Node::Branch(..)) => root,
            Some(leaf) if removed == 0 => Node::branch(vec![leaf]),
            Some(Node::Leaf(_)) | None => {
                self.0 = added.map(Node::Leaf);
                return;
            }
        };
        root.edit(number, removed, added);
        if root.children().len() > CHILDREN_MAX {
            let mut halves = vec![root];
            balance(&mut halves, 0);
            root = Node::branch(halves);
        }
        while let [only] = root.children() {
            root = only.clone();
        }
        self.0 = Some(root);
    }
}

impl Node {
    fn branch(children: Vec<Self>) -> Self {
        let extent = extent_of(&children);
        Self::Branch(Arc::new(children), extent)
    }

    const fn extent(&self) -> Extent {
        match self {
            Self::Leaf(run) => Extent {
                runs: 1,
                entries: run.len,
                bytes: run.entries.len(),
            },
            Self::Branch(_, extent) => *extent,
        }
    }

    fn children(&self) -> &[Self] {
        match self {
            Self::Leaf(_) => &[],
            Self::Branch(children, _) => children,
        }
    }

    fn first(&self) -> &Run {
        match self {
            Self::Leaf(run) => run,
            Self::Branch(children, _) => children[0].first(),
        }
    }

    fn height(&self) -> usize {
        self.children()
            .first()
            .map_or_default(|child| child.height() + 1)
    }

    /// Nodes with the same identity have the same content.
    fn identity(&self) -> (*const u8, usize) {
        match self {
            Self::Leaf(run) => (run.entries.as_ptr(), run.entries.len()),
            Self::Branch(children, _) => (Arc::as_ptr(children).cast(), 0),
        }
    }

    fn edit(&mut self, number: usize, removed: usize, added: Option<Run>) {
        let Self::Branch(children, extent) = self else {
            return;
        };
        let children = Arc::make_mut(children);
        match (&children[0], added) {
            (Self::Leaf(_), Some(run)) if removed == 1 => children[number] = Self::Leaf(run),
            (Self::Leaf(_), added) => {
                drop(children.splice(number..number + removed, added.map(Self::Leaf)));
            }
            (Self::Branch(..), added) => {
                let mut before = Extent::default();
                let place = choose(children, &mut before, number, |extent| extent.runs);
                let changes_shape = removed == 0 || added.is_none();
                children[place].edit(number - before.runs, removed, added);
                if changes_shape {
                    balance(children, place);
                }
            }
        }
        *extent = extent_of(children);
    }
}

impl Add for Extent {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            runs: self.runs + other.runs,
            entries: self.entries + other.entries,
            bytes: self.bytes + other.bytes,
        }
    }
}

fn extent_of(nodes: &[Node]) -> Extent {
    nodes
        .iter()
        .fold(Extent::default(), |sum, node| sum + node.extent())
}

/// One level of [`Tree::seek`]. The nodes that it passes are added to `before`.
fn choose(
    nodes: &[Node],
    before: &mut Extent,
    target: usize,
    measure: impl Fn(Extent) -> usize,
) -> usize {
    let last = nodes.len() - 1;
    for (place, node) in nodes[..last].iter().enumerate() {
        let end = *before + node.extent();
        if measure(end) > target {
            return place;
        }
        *before = end;
    }
    last
}

/// Splits a branch that has grown, or joins it with a neighbour, so that there are never many short branches.
fn balance(branches: &mut Vec<Node>, place: usize) {
    let count = |place: usize| branches[place].children().len();
    let range = match count(place) {
        len if len == 0 || len > CHILDREN_MAX => place..place + 1,
        len if place > 0 && len + count(place - 1) <= CHILDREN => place - 1..place + 1,
        len if place + 1 < branches.len() && len + count(place + 1) <= CHILDREN => place..place + 2,
        _ => return,
    };
    let children = Vec::from_iter(
        branches[range.clone()]
            .iter()
            .flat_map(Node::children)
            .cloned(),
    );
    branches.splice(
        range,
        children
            .chunks(CHILDREN)
            .map(|some| Node::branch(some.to_vec())),
    );
}

/// Adds the changes between two sequences of nodes, each of one height.
fn compare<'a>(old: &[&'a Node], new: &[&'a Node], mut offset: usize, out: &mut BytesMut) {
    let height = |nodes: &[&Node]| nodes.first().map_or_default(|node| node.height());
    let highest = height(old).max(height(new));
    if highest == 0 {
        let [old, new] = [old, new]
            .map(|leaves| Vec::from_iter(leaves.iter().map(|leaf| leaf.first().entries.clone())));
        return put_difference(offset, &old, &new, out);
    }
    let [old, new] = [old, new].map(|nodes| {
        if height(nodes) == highest {
            nodes.iter().flat_map(|node| node.children()).collect()
        } else {
            nodes.to_vec()
        }
    });
    let mut passed = 0;
    for (removed, added) in unshared(&old, &new, |node| node.identity()) {
        offset += old[passed..removed.start]
            .iter()
            .map(|node| node.extent().bytes)
            .sum::<usize>();
        passed = removed.start;
        compare(&old[removed], &new[added], offset, out);
    }
}

/// Branches are made with so many children.
const CHILDREN: usize = 8;
const CHILDREN_MAX: usize = 2 * CHILDREN - 1;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::patched;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn changes_are_those_of_a_list_and_leave_clones_alone(
            steps in prop::collection::vec((any::<usize>(), 0..150_usize, 0..200_u8), 1..20),
        ) {
            let content = |tree: &Tree| Vec::from_iter(tree.iter_from(0).map(|run| run.entries[0]));
            let mut tree = Tree::default();
            let mut list = Vec::new();
            for (from, removed, added) in steps {
                let before = tree.clone();
                let from = from % (list.len() + 1);
                let range = from..list.len().min(from + removed);
                tree.splice(range.clone(), (0..added).map(|byte| Run { entries: vec![byte].into(), len: 1 }));
                prop_assert_eq!(&content(&before), &list);
                list.splice(range, 0..added);
                prop_assert_eq!(&content(&tree), &list);
                prop_assert!(tree.0.as_ref().map_or_default(Node::height) <= 4);
                let mut difference = BytesMut::new();
                tree.put_difference(&before, 0, &mut difference);
                prop_assert_eq!(&patched(&content(&before), &difference).unwrap(), &list);
            }
        }
    }
}
