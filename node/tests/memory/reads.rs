//! Tests the cost of reading a small part of a large key that another node owns.

use std::num::NonZeroU16;

use rumour::internals::Access;
use rumour::placement::Replicas;
use stats_alloc::Region;

use crate::ALONE;
use crate::keys::ALLOCATOR;
use crate::support::cluster::Nodes;
use crate::support::{Reply, eventually, line};

const FIELDS: usize = 10_000;

#[test]
fn small_remote_read_allocates_little_and_sees_own_writes() {
    let _alone = ALONE.lock();
    let nodes = Nodes::start(2, |node| node.replicas(Replicas::Count(NonZeroU16::MIN)));
    let (here, there) = (nodes[0].node.engine(), nodes[1].node.engine());
    eventually("each owns a half", || {
        let slots = [&here, &there].map(|engine| engine.status().slots);
        slots.iter().all(|slots| slots.served == slots.owned && slots.served < 16_384 && !slots.moving)
    });
    let hash = (0..).map(|number| format!("hash:{number}"));
    let hash = hash.into_iter().find(|hash| here.lacks(hash.as_bytes(), Access::Read)).unwrap();

    let mut client = nodes[0].client();
    let mut fields = vec!["HSET".to_owned(), hash.clone()];
    fields.extend((0..FIELDS).flat_map(|field| [format!("field:{field}"), format!("value:{field}")]));
    assert_eq!(client.call(&fields).number(), Some(FIELDS as i64));
    eventually("the owner has it", || here.status().slots.strays == 0);

    for (command, expected) in [
        (format!("HGET {hash} field:77"), Reply::Text('$', "value:77".into())),
        (format!("HLEN {hash}"), Reply::Line(format!(":{FIELDS}"))),
        (format!("HEXISTS {hash} none"), line(":0")),
        (format!("TYPE {hash}"), line("+hash")),
    ] {
        // Take the minimum, because background traffic between the nodes also allocates.
        let moved = (0..5).map(|_| {
            let region = Region::new(ALLOCATOR);
            assert_eq!(client.say(&command), expected);
            region.change().bytes_allocated
        });
        let moved = moved.min().unwrap();
        assert!(moved < 100_000, "{command}: {moved} bytes");
    }
    for round in 0..5 {
        // The read must return the write, although the owner may not have received it yet.
        assert_eq!(client.say(&format!("HSET {hash} field:77 {round}")), line(":0"));
        assert_eq!(client.say(&format!("HGET {hash} field:77")).text(), round.to_string());
    }
}
