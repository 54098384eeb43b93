//! Applies a large block as many statements of bounded size in one transaction, in the order of
//! `packhorse.apply`.

use super::{Block, Change, Insert, More, Span, SpanChange, column, json};
use crate::codec::checksum;
use crate::fence::Transaction;
use crate::{Error, Param};
use bytes::Bytes;
use serde_json::json;
use serde_json::value::RawValue;
use std::iter::from_fn;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// The most rows that one statement changes.
pub(in crate::store) const STEP_ROWS: usize = 2048;
/// Content and JSON count as one row for so many bytes.
const ROW_BYTES: usize = 2048;
/// A block with more rows is applied in steps.
const SINGLE_STATEMENT_ROWS: u64 = 8192;

const INSERT_PIECES: &str = "
    WITH piece (id, start, crc, bytes) AS (SELECT * FROM unnest($2, $3, $4, $5)),
    bodies AS (INSERT INTO packhorse.body (node, id, crc, bytes) SELECT $1, id, crc, bytes FROM piece WHERE start IS NULL)
    INSERT INTO packhorse.chunk (node, body, start, crc, bytes) SELECT $1, * FROM piece WHERE start IS NOT NULL";
const INSERT_WORK: &str = "INSERT INTO packhorse.work SELECT * FROM jsonb_populate_recordset(NULL::packhorse.work, $2::jsonb)";
pub(in crate::store) const INSERT_REFS: &str = "
    INSERT INTO packhorse.ref (node, queue, sequence, head, level, volatile, length, body, crc, bytes)
    SELECT $1, unnest($2), unnest($3), unnest($4), unnest($5), unnest($6), unnest($7), unnest($8), unnest($9), unnest($10)";
const DELETE_REFS: &str = "
    WITH deleted AS (
        DELETE FROM packhorse.ref WHERE ctid = ANY (ARRAY(
            SELECT m.ctid FROM unnest($2, $3, $4) d (queue, first, last), LATERAL (
                SELECT ctid FROM packhorse.ref
                WHERE node = $1 AND queue = d.queue AND sequence BETWEEN d.first AND d.last OFFSET 0) m))
        RETURNING body)
    SELECT array_agg(body) FROM deleted WHERE body IS NOT NULL";
const NEXT_SEQUENCE: &str = "SELECT sequence FROM packhorse.messages($1, $2, NULL, $3, $4, 1)";
const CHANGE_REFS: &str = "SELECT packhorse.change_refs($1, $2::jsonb)";
const MOVE_SPANS: &str = "SELECT packhorse.move_spans($1, $2::jsonb)";
const REWRITE_SPANS: &str = "SELECT packhorse.rewrite_spans($1, $2::jsonb)";
const DELETE_SPANS: &str = "SELECT packhorse.delete_spans($1, $2::jsonb)";
/// Applies one part of the changes that follow those to messages. The block number can be 0,
/// because it only serves to find the node's tip.
const FINISH: &str = "SELECT packhorse.finish_block($1, 0, $2::jsonb)";

impl Span {
    pub(super) fn rows(&self) -> u64 {
        (self.last + 1).saturating_sub(self.first)
    }
}

/// Returns how many rows a row with this content counts as.
fn weight(content: &Option<Bytes>) -> u64 {
    1 + (content.as_ref().map_or(0, Bytes::len) / ROW_BYTES) as u64
}

/// Splits `items` into the longest runs that weigh at most [`STEP_ROWS`]. A heavier item is a run
/// of its own.
fn groups<T>(mut items: &[T], weight: impl Fn(&T) -> u64) -> impl Iterator<Item = &[T]> {
    from_fn(move || {
        let mut total = 0u64;
        let fitting = items.iter().take_while(|item| {
            total = total.saturating_add(weight(item));
            total <= STEP_ROWS as u64
        });
        let count = fitting.count().max(1);
        items.split_off(..count)
    })
}

/// Returns how many numbers the closed ranges cover.
fn count_numbers(ranges: &[(u64, u64)]) -> u64 {
    ranges.iter().map(|(first, last)| last - first + 1).sum()
}

/// Splits closed ranges into lists that cover at most [`STEP_ROWS`] numbers each.
fn range_groups(ranges: &[(u64, u64)]) -> Vec<Vec<(u64, u64)>> {
    let split = |&(first, last): &(u64, u64)| {
        (first..=last)
            .step_by(STEP_ROWS)
            .map(move |start| (start, last.min(start + STEP_ROWS as u64 - 1)))
    };
    let short = Vec::from_iter(ranges.iter().flat_map(split));
    groups(&short, |(first, last)| last - first + 1)
        .map(<[_]>::to_vec)
        .collect()
}

/// Calls `send` with the parameters of [`INSERT_REFS`], from `$2` on.
pub(in crate::store) async fn with_insert_params<T>(
    rows: &[&Insert],
    send: impl AsyncFnOnce(&[Param<'_>]) -> T,
) -> T {
    let params: [Param<'_>; _] = [
        (&column(rows, |row| row.queue), Type::INT8_ARRAY),
        (&column(rows, |row| row.sequence), Type::INT8_ARRAY),
        (&column(rows, |row| row.head.as_slice()), Type::BYTEA_ARRAY),
        (&column(rows, |row| row.level), Type::INT2_ARRAY),
        (&column(rows, |row| row.volatile), Type::BOOL_ARRAY),
        (&column(rows, |row| row.length), Type::INT8_ARRAY),
        (&column(rows, |row| row.body), Type::INT8_ARRAY),
        (
            &column(rows, |row| row.bytes.as_deref().map(checksum)),
            Type::INT4_ARRAY,
        ),
        (&column(rows, |row| row.bytes.as_deref()), Type::BYTEA_ARRAY),
    ];
    send(&params).await
}

impl Block {
    /// Returns the inserts from position `from` on that follow no other change, if the block fits
    /// into one statement.
    pub(in crate::store) fn independent_inserts(&self, from: usize) -> Vec<&Insert> {
        // An insert may have to wait until another message has given up the row of its key.
        if self.needs_steps() || !self.more.moved.rewrites.is_empty() {
            return Vec::new();
        }

        self.inserts[from..]
            .iter()
            .take_while(|row| row.round == 0)
            .collect()
    }

    /// Returns whether the block is too much work for one statement.
    pub(in crate::store) fn needs_steps(&self) -> bool {
        let more = &self.more;
        let contents = self
            .inserts
            .iter()
            .map(|row| &row.bytes)
            .chain(self.pieces.iter().map(|row| &row.bytes));
        let content_bytes: usize = contents.flatten().map(Bytes::len).sum();
        let dropped_work = count_numbers(more.dropped_work.as_slice());
        let pages = more.pages.as_ref().map_or(0, |pages| pages.dropped.len());
        let others = more.table_rows
            + more.work.len()
            + more.released.len()
            + more.deleted_queues.len()
            + pages;

        let row_counts = [
            self.rows,
            dropped_work,
            others as u64,
            (content_bytes / ROW_BYTES) as u64,
        ];
        row_counts
            .into_iter()
            .any(|rows| rows > SINGLE_STATEMENT_ROWS)
            || more.outbox.needs_steps()
    }

    pub(super) async fn apply_in_steps(
        &self,
        transaction: &mut Transaction<'_>,
        broker_ms: u64,
    ) -> Result<(), Error> {
        transaction.pass_fence(broker_ms as i64).await?;

        // Bodies are released last, because a later step may refer to one again.
        let mut steps = Steps {
            transaction,
            block: self,
            released: self.more.released.clone(),
        };
        steps.insert_pieces().await?;
        for rows in self.more.work.chunks(STEP_ROWS) {
            steps.send_json(INSERT_WORK, &rows).await?;
        }

        for round in 0..self.rounds {
            steps.apply_round(round).await?;
        }

        steps.finish().await
    }
}

/// A change to messages that is small enough for one statement.
struct SmallChange {
    rows: u64,
    json: Box<RawValue>,
}

struct Steps<'a, 'b> {
    transaction: &'a mut Transaction<'b>,
    block: &'a Block,
    /// Bodies that may have lost their last reference.
    released: Vec<i64>,
}

impl Steps<'_, '_> {
    /// Runs `sql` with the node as `$1`, and `value` in JSON as `$2`.
    async fn send_json(
        &mut self,
        sql: &str,
        value: &impl serde::Serialize,
    ) -> Result<Vec<Row>, Error> {
        self.transaction
            .query(sql, &[(&json(value).get(), Type::TEXT)])
            .await
    }

    /// Takes rows whose first column lists bodies that have lost a reference.
    fn note_released(&mut self, rows: &[Row]) {
        for row in rows {
            if let Some(bodies) = row.get::<_, Option<Vec<i64>>>(0) {
                self.released.extend(bodies);
            }
        }
    }

    async fn apply_round(&mut self, round: i32) -> Result<(), Error> {
        let More { changes, moved, .. } = &self.block.more;
        let index = round as usize;

        if let Some(spans) = moved.rewrites.get(index) {
            self.rewrite_spans(spans).await?;
        }
        self.insert_refs(round).await?;
        if let Some(changes) = changes.get(index) {
            self.apply_changes(CHANGE_REFS, changes).await?;
        }
        if let Some(moves) = moved.moves.get(index) {
            self.apply_changes(MOVE_SPANS, moves).await?;
        }
        if let Some(spans) = moved.moved_deletes.get(index) {
            self.delete_spans(spans).await?;
        }
        self.delete_refs(round).await
    }

    async fn rewrite_spans(&mut self, spans: &[Span]) -> Result<(), Error> {
        for group in groups(spans, Span::rows) {
            self.send_json(REWRITE_SPANS, &group).await?;
        }
        Ok(())
    }

    async fn delete_spans(&mut self, spans: &[Span]) -> Result<(), Error> {
        let mut narrow = Vec::new();
        for &span in spans {
            narrow.extend(self.narrow(span).await?);
        }

        for group in groups(&narrow, Span::rows) {
            let rows = self.send_json(DELETE_SPANS, &group).await?;
            self.note_released(&rows);
        }
        Ok(())
    }

    async fn insert_pieces(&mut self) -> Result<(), Error> {
        for rows in groups(&self.block.pieces, |row| weight(&row.bytes)) {
            let params: [Param<'_>; _] = [
                (&column(rows, |row| row.body), Type::INT8_ARRAY),
                (&column(rows, |row| row.start), Type::INT8_ARRAY),
                (
                    &column(rows, |row| row.bytes.as_deref().map(checksum)),
                    Type::INT4_ARRAY,
                ),
                (&column(rows, |row| row.bytes.as_deref()), Type::BYTEA_ARRAY),
            ];
            self.transaction.query(INSERT_PIECES, &params).await?;
        }
        Ok(())
    }

    async fn insert_refs(&mut self, round: i32) -> Result<(), Error> {
        let of_round = Vec::from_iter(self.block.inserts.iter().filter(|row| row.round == round));
        for rows in groups(&of_round, |row| weight(&row.bytes)) {
            with_insert_params(rows, async |params| {
                self.transaction.query(INSERT_REFS, params).await
            })
            .await?;
        }
        Ok(())
    }

    /// Covers the stored messages of a span with spans of at most [`STEP_ROWS`]. Gaps can be huge,
    /// so they are skipped.
    async fn narrow(&mut self, mut rest: Span) -> Result<Vec<Span>, Error> {
        let mut spans = Vec::new();
        while rest.rows() > STEP_ROWS as u64 {
            let params: [Param<'_>; _] = [
                (&(rest.queue as i64), Type::INT8),
                (&(rest.first as i64), Type::INT8),
                (&(rest.last as i64), Type::INT8),
            ];
            let Some(row) = self.transaction.query(NEXT_SEQUENCE, &params).await?.pop() else {
                return Ok(spans);
            };

            let first = row.get::<_, i64>(0) as u64;
            let last = rest.last.min(first + STEP_ROWS as u64 - 1);
            spans.push(Span {
                first,
                last,
                ..rest
            });
            rest.first = last + 1;
        }

        if rest.rows() > 0 {
            spans.push(rest);
        }
        Ok(spans)
    }

    /// Applies changes to messages with `sql`. Splits the large changes, and then packs the parts into
    /// statements of at most [`STEP_ROWS`] rows.
    async fn apply_changes(&mut self, sql: &str, changes: &[SpanChange]) -> Result<(), Error> {
        let mut small = Vec::new();
        for SpanChange { span, change } in changes {
            if let Change::Commit { versions } = change {
                // Its rows are chosen by version, and their sequence numbers count from the start
                // of the span.
                for versions in range_groups(versions.as_slice()) {
                    let change =
                        json!({ "kind": "commit", "first": span.first, "versions": versions });
                    small.push(SmallChange {
                        rows: count_numbers(&versions),
                        json: json(&change),
                    });
                }
            } else {
                for span in self.narrow(*span).await? {
                    small.push(SmallChange {
                        rows: span.rows(),
                        json: json(&SpanChange { span, change }),
                    });
                }
            }
        }

        for group in groups(&small, |change| change.rows) {
            let changes = Vec::from_iter(group.iter().map(|change| &change.json));
            self.send_json(sql, &changes).await?;
        }
        Ok(())
    }

    async fn delete_refs(&mut self, round: i32) -> Result<(), Error> {
        let mut spans = Vec::new();
        for delete in &self.block.deletes {
            if delete.round == round {
                spans.extend(self.narrow(delete.span).await?);
            }
        }

        for group in groups(&spans, Span::rows) {
            let params: [Param<'_>; _] = [
                (&column(group, |span| span.queue as i64), Type::INT8_ARRAY),
                (&column(group, |span| span.first as i64), Type::INT8_ARRAY),
                (&column(group, |span| span.last as i64), Type::INT8_ARRAY),
            ];
            let rows = self.transaction.query(DELETE_REFS, &params).await?;
            self.note_released(&rows);
        }
        Ok(())
    }

    /// Applies everything that follows the changes to messages.
    async fn finish(mut self) -> Result<(), Error> {
        self.finish_block().await?;
        self.block
            .more
            .outbox
            .apply_in_steps(self.transaction)
            .await?;
        self.release_bodies().await?;
        self.update_pages().await
    }

    /// Calls `packhorse.finish_block` once for each part of its argument.
    async fn finish_block(&mut self) -> Result<(), Error> {
        let more = &self.block.more;
        let tables = more.tables.iter().map(|table| json!({ "tables": [table] }));
        let work = range_groups(more.dropped_work.as_slice())
            .into_iter()
            .map(|rows| json!({ "dropped_work": rows }));
        let queues = more
            .deleted_queues
            .chunks(STEP_ROWS)
            .map(|queues| json!({ "deleted_queues": queues }));
        let next_queue = more.next_queue.map(|id| json!({ "next_queue": id }));
        let sweep = if more.sweep {
            Some(json!({ "sweep": true }))
        } else {
            None
        };

        let parts = tables
            .chain(work)
            .chain(queues)
            .chain(next_queue)
            .chain(sweep);
        for part in parts {
            let rows = self.send_json(FINISH, &part).await?;
            self.note_released(&rows);
        }
        Ok(())
    }

    async fn release_bodies(&mut self) -> Result<(), Error> {
        // The transaction binds `$1` to the node.
        let sql = "SELECT packhorse.release_bodies($1, $2)";
        for ids in self.released.chunks(STEP_ROWS) {
            self.transaction
                .query(sql, &[(&ids, Type::INT8_ARRAY)])
                .await?;
        }
        Ok(())
    }

    async fn update_pages(&mut self) -> Result<(), Error> {
        let Some(pages) = &self.block.more.pages else {
            return Ok(());
        };

        let added = json!({ "span": pages.span, "added": pages.added });
        let dropped = pages
            .dropped
            .chunks(STEP_ROWS)
            .map(|keys| json!({ "dropped": keys }));
        for part in [added].into_iter().chain(dropped) {
            self.send_json("SELECT packhorse.update_pages($1, $2::jsonb)", &part)
                .await?;
        }
        Ok(())
    }
}
