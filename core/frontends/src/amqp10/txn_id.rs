//! Transaction ids on the wire: the transaction's id followed by the connection's handle.
//!
//! The handle makes an id useless once its association has ended, even if the connection rejoins
//! the same branch.

use super::errors::Refused;
use packhorse_engine::mail::TxnHandle;
use packhorse_model::TxnId;
use packhorse_session::links::TxnWork;

#[inline]
pub(super) fn encode(txn: TxnId, handle: TxnHandle) -> [u8; TxnId::BYTES + 8] {
    let mut id = [0; TxnId::BYTES + 8];
    id[..TxnId::BYTES].copy_from_slice(&txn.to_bytes());
    id[TxnId::BYTES..].copy_from_slice(&handle.0.to_be_bytes());
    id
}

/// Returns the handle of the transaction, if it takes work on this connection.
#[inline]
pub(super) fn resolve(txns: &TxnWork, id: &[u8]) -> Result<TxnHandle, Refused> {
    if let Some((txn, handle)) = id.split_last_chunk() {
        let handle = TxnHandle(u64::from_be_bytes(*handle));
        if let Some(state) = txns.txn_state(handle)
            && state.is_active
            && state.txn.to_bytes() == txn
        {
            return Ok(handle);
        }
    }
    Err(unknown(id))
}

#[cold]
fn unknown(id: &[u8]) -> Refused {
    let hex: String = id
        .iter()
        .take(32)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let text = format!("txn-id {hex} names no active transaction of this connection");
    Refused::new("amqp:transaction:unknown-id", text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::{ConnectionId, ShardId};
    use packhorse_txn::Control;

    const TXN: TxnId = TxnId {
        run: 3,
        number: 5,
        home: ShardId(1),
    };

    fn control(number: u32) -> Control {
        Control {
            connection: ConnectionId(1),
            number,
            shard: ShardId(0),
        }
    }

    #[test]
    fn an_id_is_valid_only_while_its_association_is_active() {
        let mut txns = TxnWork::default();
        let handle = txns.associate(TXN, control(1), None);
        let first = encode(TXN, handle);
        assert!(first.len() <= 32, "the standard's limit");
        assert_eq!(resolve(&txns, &first).ok(), Some(handle));
        for cut in 0..first.len() {
            assert_eq!(resolve(&txns, &first[..cut]).ok(), None);
            let mut other = first;
            other[cut] ^= 1;
            assert_eq!(resolve(&txns, &other).ok(), None, "byte {cut}");
        }
        txns.deactivate(handle);
        assert_eq!(resolve(&txns, &first).ok(), None);
        assert!(txns.txn_state(handle).is_some_and(|state| !state.is_active));
        let second = encode(TXN, txns.associate(TXN, control(1), None));
        assert_eq!(
            (resolve(&txns, &first).ok(), resolve(&txns, &second).ok()),
            (None, Some(TxnHandle(handle.0 + 1)))
        );
    }
}
