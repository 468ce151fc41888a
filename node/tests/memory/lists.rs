//! Tests of the memory that a list takes.

use rumour::internals::End;
use stats_alloc::Region;

use crate::ALONE;
use crate::keys::ALLOCATOR;
use crate::shared::effort;
use crate::support::Door;

#[test]
fn queue_takes_what_is_counted_and_does_not_grow_with_use() {
    const LEN: usize = 30_000;
    const JOB: &[u8] = &[b'j'; 100];
    let _alone = ALONE.lock();
    let door = Door::open();
    let (engine, mut client) = (door.node.engine(), door.client());
    let region = Region::new(ALLOCATOR);
    for round in 0..=effort() {
        for _ in 0..LEN {
            let turned = engine.write(b"queue", |key| {
                let mut queue = key.list()?;
                queue.push(End::Head, [JOB].into_iter())?;
                queue.pop(End::Tail, usize::from(round > 0), |job| assert_eq!(job, JOB))
            });
            turned.unwrap().unwrap();
        }
        let stats = region.change();
        let requested = (stats.bytes_allocated - stats.bytes_deallocated) as u64;
        let reported = client.say("MEMORY USAGE queue").number().unwrap().cast_unsigned();
        for bytes in [requested, reported, engine.memory().used_bytes] {
            assert!((140..160).contains(&(bytes / LEN as u64)), "{bytes} bytes in round {round}");
        }
    }
}

#[test]
fn turnover_of_a_long_queue_allocates_no_room_for_its_jobs() {
    const LEN: usize = 4_000;
    const JOB: &[u8] = &[b'j'; 2_000];
    let _alone = ALONE.lock();
    let door = Door::open();
    let engine = door.node.engine();
    let turn = |popped: usize| {
        let turned = engine.write(b"queue", |key| {
            let mut queue = key.list().unwrap();
            for _ in 0..LEN {
                queue.push(End::Head, [JOB].into_iter()).unwrap();
                queue.pop(End::Tail, popped, |_| {}).unwrap();
            }
        });
        turned.unwrap();
    };
    turn(0);
    turn(1);
    let region = Region::new(ALLOCATOR);
    turn(1);
    let allocated = region.change().bytes_allocated;
    assert!(allocated < LEN * JOB.len() / 2, "{allocated} bytes");
}
