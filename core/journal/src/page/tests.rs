//! Tests the components of a page against simple models.

use super::*;
use crate::bytes_io::{Reader, Rng};
use packhorse_model::{ContentFormat, DeadLetter, Head, HeadFlags, Overlay, Reason};
use std::collections::BTreeSet;

pub(crate) fn entry(sequence: Sequence) -> Entry {
    let flags = HeadFlags::PERSISTENT;
    let format = ContentFormat::Amqp10;
    let head = Head {
        arrived_ms: sequence / 10,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags,
        format,
    };
    Entry {
        sequence,
        place: Place {
            segment: 1,
            offset: sequence as u32 * 256,
        },
        length: 256,
        crc: 7,
        head,
    }
}

fn random_entries(rng: &mut Rng) -> Vec<Paged> {
    let mut pick = || [0, 0, 1, u64::MAX, rng.next()][rng.next() as usize % 5];
    let entries = (0..40).map(|n| {
        let ttl_ms = pick() as u32;
        let message_format = pick() as u32;
        let priority = pick() as u8;
        let flags = HeadFlags(pick() as u8);
        let format = ContentFormat::from_code(1 + pick() as u8 % 2).unwrap();
        let head = Head {
            arrived_ms: pick() / 2,
            ttl_ms,
            message_format,
            priority,
            flags,
            format,
        };
        let place = Place {
            segment: pick() as u32,
            offset: pick() as u32,
        };
        let reason = Reason::Expired;
        let detail = (pick() % 2).to_string();
        let address = QueueName::new("a").unwrap();
        let letter = DeadLetter {
            reason,
            detail,
            address,
            sequence: pick(),
            deliveries: 1,
            leaving: false,
        };
        let overlay = Overlay {
            annotations: "noted".into(),
            dead_letter: (pick() > 0).then(|| letter.into()),
        };
        let note = Note {
            deliveries: pick() as u32,
            overlay: (pick() > 0).then(|| overlay.into()),
            ..Note::default()
        };
        let entry = Entry {
            sequence: n * n,
            place,
            length: pick() as u32 / 2,
            crc: pick() as u32,
            head,
        };
        Paged {
            entry,
            note: (pick() > 0).then(|| note.into()),
        }
    });
    entries.collect()
}

fn write(entries: &[Paged]) -> (Page, Vec<u8>) {
    let mut encoder = Encoder::default();
    for paged in entries.iter() {
        encoder.push(&paged.entry, paged.note.as_deref());
    }
    let extent = Extent {
        place: Place::default(),
        length: encoder.bytes.len() as u32,
        crc: crc(0, &encoder.bytes),
    };
    (
        Page::new(
            extent,
            &entries.iter().map(|paged| paged.entry).collect::<Vec<_>>(),
        ),
        encoder.bytes,
    )
}

#[test]
fn pages_are_read_back_and_damaged_ones_are_refused_without_a_panic() {
    let mut rng = Rng::new(1);
    for _ in 0..300 {
        let entries = random_entries(&mut rng);
        let (mut page, mut bytes) = write(&entries);
        assert_eq!(
            format!("{:?}", page.read(&bytes).unwrap()),
            format!("{entries:?}")
        );
        page.count_delivery(3, 90);
        page.redeliver(
            4,
            Redelivery {
                deliveries: 2,
                attempts: 1,
                overlay: Some(Box::default()),
            },
        );
        let mut item = Vec::new();
        page.put(&mut item);
        assert_eq!(
            format!("{:?}", Page::decode(&mut Reader::new(&item)).unwrap()),
            format!("{page:?}")
        );
        for _ in 0..9 {
            for target in [&mut bytes, &mut item] {
                let at = rng.next() as usize % target.len();
                target[at] ^= rng.next() as u8 | 1;
            }
            assert!(page.read(&bytes).is_err());
            drop(decode(&bytes, |_| true));
            drop(
                Page::decode(&mut Reader::new(&item))
                    .map(|page| page.outline(QueueId(1)).recovered()),
            );
        }
    }
}

#[test]
fn an_ordinary_entry_takes_ten_bytes() {
    let entries: Vec<Paged> = (0..1000)
        .map(|n| Paged {
            entry: entry(n),
            note: None,
        })
        .collect();
    assert_eq!(write(&entries).1.len() / 1000, 10);
}

#[test]
fn members_behave_like_a_set() {
    let mut rng = Rng::new(2);
    for round in 0..200 {
        let mut model: BTreeSet<u64> = (round..400)
            .filter(|_| rng.next().is_multiple_of(1 + round % 3))
            .collect();
        let mut members = Members::new(model.iter().copied());
        while let (Some(&lowest), Some(&highest)) = (model.first(), model.last()) {
            assert_eq!(
                (members.first(), members.last(), members.len()),
                (lowest, highest, model.len())
            );
            assert!(
                members
                    .ranges()
                    .flat_map(|(first, last)| first..=last)
                    .eq(model.iter().copied())
            );
            assert_eq!(members.has_gaps(), members.ranges().count() > 1);
            let first = [lowest, rng.next() % 410][rng.next() as usize % 2];
            let last = if rng.next().is_multiple_of(20) {
                u64::MAX
            } else {
                first + rng.next() % 70
            };
            assert_eq!(members.next(first), model.range(first..).next().copied());
            assert_eq!(
                members.remove(first, last),
                model.range(first..=last).next().is_some()
            );
            model.retain(|n| !(first..=last).contains(n));
        }
        assert_eq!((members.len(), members.next(0)), (0, None));
    }
}
