//! What a copy from the leader may do to a mirror.

use super::*;

/// Returns a mirror with the file `f`, and a manifest in which `g` has replaced it.
fn lagging_mirror() -> (Mirror, crate::mirror::Manifest) {
    let entries = [
        entry_with(0, create("f", 1)),
        entry_with(1, Change::Unlink(Path("f".into()))),
        entry_with(2, create("g", 1)),
    ];

    let leader = empty_mirror();
    for entry in &entries {
        leader.apply(entry).unwrap();
    }
    let follower = empty_mirror();
    follower.apply(&entries[0]).unwrap();
    (follower, leader.with(Clone::clone))
}

#[test]
fn a_copy_first_frees_the_space_of_unlinked_files() {
    let (mirror, target) = lagging_mirror();
    assert!(mirror.has_any_file().unwrap());

    mirror.begin_copy(&target).unwrap();
    assert!(!mirror.has_any_file().unwrap());
    assert!(!mirror.is_complete());
}

#[test]
fn an_applied_entry_ends_a_copy() {
    let (mirror, target) = lagging_mirror();
    let copy = mirror.begin_copy(&target).unwrap();
    mirror.continue_copy(copy, |_| Ok(())).unwrap();

    mirror.apply(&entry_with(1, write("f", 0, b"x"))).unwrap();
    assert!(mirror.continue_copy(copy, |_| Ok(())).is_err());
    assert!(mirror.install(target).is_err());
}

#[test]
fn a_later_copy_ends_an_earlier_one() {
    let (mirror, target) = lagging_mirror();
    let earlier = mirror.begin_copy(&target).unwrap();
    let later = mirror.begin_copy(&target).unwrap();

    assert!(mirror.continue_copy(earlier, |_| Ok(())).is_err());
    assert!(mirror.continue_copy(later, |_| Ok(())).is_ok());
}

#[test]
fn a_change_that_waits_for_disk_space_is_not_taken_for_damage() {
    let mut half_written = 0;
    for changes in 0..20 {
        let Ok(mirror) = Mirror::open(SimulatedDisk::failing_after(changes)) else {
            continue;
        };
        if mirror.apply(&entry_with(0, create("f", 1))).is_err() {
            continue;
        }
        let _ = mirror.apply(&entry_with(1, write("f", 0, b"x")));

        let file = mirror.file(&Path("f".into())).unwrap();
        let chunk = mirror.read_chunk(file.number, 0, 1).unwrap().unwrap();
        assert!(!chunk.is_damaged(), "after {changes} changes");
        half_written += u32::from(!chunk.is_intact);
    }
    assert!(half_written > 0);
}
