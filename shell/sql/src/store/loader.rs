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

pub(super) enum Read {
    Bodies(Load),
    Entries(LoadEntries),
    Export(Load, Option<TxnId>),
    Large(LoadLarge),
}

pub(super) async fn run(
    mut reader: Reader,
    mut reads: UnboundedReceiver<(ShardId, Read)>,
    shared: &Shared,
) -> Result<(), Error> {
    while let Some((shard, read)) = reads.recv().await {
        let event = match read {
            Read::Bodies(load) => loaded(
                load,
                &read_bodies(&mut reader, load, Some(load.level.into()), None).await?,
            ),
            Read::Entries(
                load @ LoadEntries {
                    queue,
                    level,
                    first,
                    last,
                    count,
                },
            ) => {
                let messages =
                    Message::read(&mut reader, queue, Some(level), first..=last, count).await?;
                let entries = messages.into_iter().map(|message| message.entry).collect();
                Event::EntriesLoaded(Box::new(LoadedEntries { load, entries }))
            }
            Read::Export(load, txn) => {
                loaded(load, &read_bodies(&mut reader, load, None, txn).await?)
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

/// Takes a row of key, checksum and content.
fn verified(row: &Row) -> Option<&[u8]> {
    row.get::<_, Option<&[u8]>>(2)
        .filter(|bytes| row.get::<_, Option<i32>>(1) == Some(checksum(bytes)))
}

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
    reader
        .query(
            "SELECT * FROM packhorse.load($1, $4, $5, $6, $7, $8, $9)",
            &params,
        )
        .await
}

fn loaded(load: Load, rows: &[Row]) -> Event {
    let contents: Vec<Option<&[u8]>> = rows.iter().map(verified).collect();
    let mut buffer = Vec::with_capacity(contents.iter().flatten().map(|bytes| bytes.len()).sum());
    let bodies = rows.iter().zip(contents).map(|(row, content)| {
        let range = content.map(|bytes| (buffer.len() as u32, bytes.len() as u32));
        buffer.extend_from_slice(content.unwrap_or_default());
        LoadedBody {
            sequence: row.get::<_, i64>(0) as u64,
            range,
        }
    });
    Event::Loaded(Box::new(Loaded {
        load,
        bodies: bodies.collect(),
        buffer: buffer.into(),
    }))
}

async fn read_large(reader: &mut Reader, load: LoadLarge) -> Result<Option<Bytes>, Error> {
    let (id, from) = (load.id.0 as i64, load.offset as i64);
    let params: [Param<'_>; _] = [
        (&id, Type::INT8),
        (&from, Type::INT8),
        (&(from + i64::from(load.length)), Type::INT8),
    ];
    let chunks = reader
        .query(
            "SELECT * FROM packhorse.load_chunks($1, $4, $5, $6)",
            &params,
        )
        .await?;
    Ok(join(&chunks, from, load.length as usize))
}

/// Returns up to `length` bytes from offset `from`, or `None` if the body is gone or a chunk is damaged or missing.
fn join(chunks: &[Row], from: i64, length: usize) -> Option<Bytes> {
    if chunks.first()?.get::<_, Option<i64>>(0).is_none() {
        return Some(Bytes::new());
    }
    let mut joined = Vec::with_capacity(length.min(chunks.iter().map(Row::raw_size_bytes).sum()));
    for chunk in chunks {
        let skip = usize::try_from(from + joined.len() as i64 - chunk.get::<_, i64>(0)).ok()?;
        let bytes = verified(chunk)?.get(skip..)?;
        joined.extend_from_slice(&bytes[..bytes.len().min(length - joined.len())]);
    }
    Some(joined.into())
}
