//! Matches messages to the operations that can explain them. Each message needs one of its
//! candidate operations, and each operation has a capacity.

/// A bipartite matching of messages to operations. It uses augmenting paths to reassign earlier
/// messages, so the number of matches does not depend on the order in which they are added.
#[derive(Debug)]
pub(super) struct Explanation {
    /// The capacity of each operation, or `None` if unlimited.
    capacity: Vec<Option<u64>>,
    /// The messages assigned to each operation.
    taken: Vec<Vec<u32>>,
    /// The candidate operations of each message.
    candidates: Vec<Vec<u32>>,
}

impl Explanation {
    pub(super) fn new(capacity: impl Iterator<Item = Option<u64>>) -> Explanation {
        let capacity: Vec<_> = capacity.collect();
        Explanation {
            taken: vec![Vec::new(); capacity.len()],
            capacity,
            candidates: Vec::new(),
        }
    }

    /// Adds a message that one of `operations` must explain. Returns false if none can take it.
    pub(super) fn try_assign(&mut self, operations: Vec<u32>) -> bool {
        let message = self.candidates.len() as u32;
        self.candidates.push(operations);
        let mut visited = vec![false; self.capacity.len()];
        self.place(message, &mut visited)
    }

    /// Assigns `message` to one of its candidates that is not yet `visited`, and returns whether
    /// that succeeded.
    fn place(&mut self, message: u32, visited: &mut [bool]) -> bool {
        for at in 0..self.candidates[message as usize].len() {
            let operation = self.candidates[message as usize][at] as usize;
            if std::mem::replace(&mut visited[operation], true) {
                continue;
            }
            if self.capacity[operation]
                .is_none_or(|capacity| (self.taken[operation].len() as u64) < capacity)
            {
                self.taken[operation].push(message);
                return true;
            }

            // The operation is full. Try to move one of its messages to another operation.
            for slot in 0..self.taken[operation].len() {
                let other = self.taken[operation][slot];
                if self.place(other, visited) {
                    self.taken[operation][slot] = message;
                    return true;
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_messages_are_reassigned_to_free_capacity() {
        let mut explanation = Explanation::new([Some(1), Some(1), None].into_iter());
        assert!(explanation.try_assign(vec![0, 1]));
        assert!(explanation.try_assign(vec![0]), "the first moves to 1");
        assert!(
            !explanation.try_assign(vec![0, 1]),
            "there are two places for three"
        );
        assert!(
            explanation.try_assign(vec![1, 2]) && explanation.try_assign(vec![2]),
            "2 takes any number"
        );
        assert!(!explanation.try_assign(vec![]));
    }
}
