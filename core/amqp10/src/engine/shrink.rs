//! Frees the buffers that a burst of traffic has left behind.

use super::Connection;

impl Connection {
    /// Frees empty buffers and tables. Call it when the connection has become idle; they grow again as needed.
    pub fn shrink_to_fit(&mut self) {
        if self.out.len() == 0 {
            self.out = Default::default();
        }
        self.outcomes.shrink_to_fit();
        self.pending.shrink_to_fit();
        for session in self.sessions.iter_mut() {
            if session.outgoing.len() == 0 {
                session.outgoing = Default::default();
            }
            if session.incoming.len() == 0 {
                session.incoming = Default::default();
            }
            if session.tags.len() == 0 {
                session.tags = Default::default();
            }
        }
    }
}
