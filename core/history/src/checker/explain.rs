//! Matches messages to the operations that can explain them. Each message needs one of its candidate operations, and
//! each operation has a capacity.

/// A bipartite matching of messages to operations. It uses augmenting paths to reassign earlier messages, so the number
/// of matches does not depend on the order in which they are added.
#[derive(Debug)]
pub(super) struct Explanation {
    /// The capacity of each operation, or `None` if unlimited.
    room: Vec<Option<u64>>,
    /// The messages assigned to each operation.
    taken: Vec<Vec<u32>>,
    /// The candidate operations of each message.
    can: Vec<Vec<u32>>,
}

impl Explanation {
    pub(super) fn new(room: impl Iterator<Item = Option<u64>>) -> Explanation {
        let room: Vec<_> = room.collect();
        Explanation { taken: vec![Vec::new(); room.len()], room, can: Vec::new() }
    }

    /// Adds a message that one of `operations` must explain. Returns false if none can take it.
    pub(super) fn find(&mut self, operations: Vec<u32>) -> bool {
        let message = self.can.len() as u32;
        self.can.push(operations);
        let mut visited = vec![false; self.room.len()];
        self.place(message, &mut visited)
    }

    fn place(&mut self, message: u32, visited: &mut [bool]) -> bool {
        for at in 0..self.can[message as usize].len() {
            let operation = self.can[message as usize][at] as usize;
            if std::mem::replace(&mut visited[operation], true) {
                continue;
            }
            if self.room[operation].is_none_or(|room| (self.taken[operation].len() as u64) < room) {
                self.taken[operation].push(message);
                return true;
            }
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
    fn others_move_on_to_make_room() {
        let mut explanation = Explanation::new([Some(1), Some(1), None].into_iter());
        assert!(explanation.find(vec![0, 1]));
        assert!(explanation.find(vec![0]), "the first moves to 1");
        assert!(!explanation.find(vec![0, 1]), "there are two places for three");
        assert!(explanation.find(vec![1, 2]) && explanation.find(vec![2]), "2 takes any number");
        assert!(!explanation.find(vec![]));
    }
}
