//! Reads message contents and verifies their checksums.

use super::message::Message;
use super::reader::Reader;
use super::shared::{Completion, Shared};
use crate::codec::checksum;
use crate::{Error, Param};
use bytes::Bytes;
use packhorse_model::{ShardId, TxnId};
use packhorse_store::{Event, Load, LoadEntries, LoadLarge, Loaded, LoadedBody, LoadedEntries};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// A shard's request to the loader.
pub(super) enum Read {
    Bodies(Load),
    Entries(LoadEntries),
    Export(Load, Option<TxnId>),
    Large(LoadLarge),
}

/// Answers the shards' reads, one at a time.
pub(super) async fn run(
    mut reader: Reader,
    mut reads: UnboundedReceiver<(ShardId, Read)>,
    shared: &Shared,
) -> Result<(), Error> {
    while let Some((shard, read)) = reads.recv().await {
        let event = match read {
            Read::Bodies(load) => loaded_event(load, &read_level(&mut reader, load).await?),
            Read::Entries(load) => read_entries(&mut reader, load).await?,
            Read::Export(load, txn) => {
                let rows = read_bodies(&mut reader, load, None, txn).await?;
                loaded_event(load, &rows)
            }
            Read::Large(load) => Event::LargeLoaded {
                token: load.token,
                bytes: read_large(&mut reader, load).await?,
            },
        };

        shared.complete(Completion {
            requests: 1,
            bytes: 0,
            events: vec![(shard, event)],
        });
    }
    Ok(())
}

async fn read_entries(reader: &mut Reader, load: LoadEntries) -> Result<Event, Error> {
    let range = load.first..=load.last;
    let messages = Message::read(reader, load.queue, Some(load.level), range, load.count).await?;

    let entries = messages.into_iter().map(|message| message.entry).collect();
    Ok(Event::EntriesLoaded(Box::new(LoadedEntries {
        load,
        entries,
    })))
}

/// Takes a row of key, checksum and content. Returns the content, unless it is missing or fails the
/// checksum.
fn verified_content(row: &Row) -> Option<&[u8]> {
    let bytes = row.get::<_, Option<&[u8]>>(2)?;
    let stored_checksum = row.get::<_, Option<i32>>(1)?;
    if stored_checksum != checksum(bytes) {
        return None;
    }
    Some(bytes)
}

/// Reads message contents of the level that `load` names.
async fn read_level(reader: &mut Reader, load: Load) -> Result<Vec<Row>, Error> {
    let rows = read_bodies(reader, load, Some(load.level.into()), None).await?;
    let begins_at_from = |rows: &[Row]| {
        rows.first()
            .is_some_and(|row| row.get::<_, i64>(0) as u64 == load.from)
    };
    if !load.is_only_for(load.from) || begins_at_from(&rows) {
        return Ok(rows);
    }

    // A branch may hold the entry, and only the query for all levels finds it then.
    let of_all_levels = read_bodies(reader, load, None, None).await?;
    Ok(if begins_at_from(&of_all_levels) {
        of_all_levels
    } else {
        rows
    })
}

/// Reads message contents of one priority `level`, or of all. With `txn`, reads those that this
/// prepared branch adds.
async fn read_bodies(
    reader: &mut Reader,
    load: Load,
    level: Option<i16>,
    txn: Option<TxnId>,
) -> Result<Vec<Row>, Error> {
    let params: [Param<'_>; _] = [
        (&(load.queue.0 as i64), Type::INT8),
        (&level, Type::INT2),
        (&i64::try_from(load.from).unwrap_or(i64::MAX), Type::INT8),
        (&i64::from(load.count), Type::INT8),
        (&i64::from(load.bytes), Type::INT8),
        (&txn.map(|txn| txn.to_bytes().to_vec()), Type::BYTEA),
    ];

    // The reader binds `$1` to the node, and `params` from `$4` on.
    let sql = "SELECT * FROM packhorse.load($1, $4, $5, $6, $7, $8, $9)";
    reader.query(sql, &params).await
}

/// Copies the contents into one buffer. A damaged body gets no range.
fn loaded_event(load: Load, rows: &[Row]) -> Event {
    let contents: Vec<Option<&[u8]>> = rows.iter().map(verified_content).collect();
    let total_bytes = contents.iter().flatten().map(|bytes| bytes.len()).sum();

    let mut buffer = Vec::with_capacity(total_bytes);
    let mut bodies = Vec::with_capacity(rows.len());
    for (row, content) in rows.iter().zip(contents) {
        let mut range = None;
        if let Some(bytes) = content {
            range = Some((buffer.len() as u32, bytes.len() as u32));
            buffer.extend_from_slice(bytes);
        }

        let sequence = row.get::<_, i64>(0) as u64;
        bodies.push(LoadedBody { sequence, range });
    }

    Event::Loaded(Box::new(Loaded {
        load,
        bodies,
        buffer: buffer.into(),
    }))
}

async fn read_large(reader: &mut Reader, load: LoadLarge) -> Result<Option<Bytes>, Error> {
    let id = load.id.0 as i64;
    let from = load.offset as i64;
    let params: [Param<'_>; _] = [
        (&id, Type::INT8),
        (&from, Type::INT8),
        (&(from + i64::from(load.length)), Type::INT8),
    ];

    // The reader binds `$1` to the node, and `params` from `$4` on.
    let sql = "SELECT * FROM packhorse.load_chunks($1, $4, $5, $6)";
    let chunks = reader.query(sql, &params).await?;
    Ok(join_chunks(&chunks, from, load.length as usize))
}

/// Returns up to `length` bytes from offset `from`, or `None` if the body is gone or a chunk is
/// damaged or missing.
fn join_chunks(chunks: &[Row], from: i64, length: usize) -> Option<Bytes> {
    // A row without a start says that the body exists and has no chunk in the range.
    if chunks.first()?.get::<_, Option<i64>>(0).is_none() {
        return Some(Bytes::new());
    }

    let available: usize = chunks.iter().map(Row::raw_size_bytes).sum();
    let mut joined = Vec::with_capacity(length.min(available));
    for chunk in chunks {
        // A chunk that starts after `position` means that one is missing.
        let position = from + joined.len() as i64;
        let skip = usize::try_from(position - chunk.get::<_, i64>(0)).ok()?;
        let bytes = verified_content(chunk)?.get(skip..)?;

        let count = bytes.len().min(length - joined.len());
        joined.extend_from_slice(&bytes[..count]);
    }
    Some(joined.into())
}
