//! Tests of values that are compressed by the node that writes them.

use crate::support::{Reply, TempDir, cluster};

#[test]
fn values_are_stored_compressed_and_read_uncompressed() {
    let nodes = cluster(&TempDir::new(), 2);
    let (mut writer, mut reader, page) =
        (nodes[0].client(), nodes[1].client(), "<p>hello</p>".repeat(100_000));
    assert_eq!(writer.say("RUMOUR.NAMESPACE SET pages page: compress true"), Reply::ok());
    assert_eq!(writer.call(&[b"SET", b"page:1", page.as_bytes()]), Reply::ok());
    reader.wait_reply("GET page:1", &Reply::bulk(&page));
    for node in &nodes {
        assert!(node.status()["memory"]["used_bytes"].as_u64() < Some(50_000));
    }
    assert_eq!(reader.say("STRLEN page:1"), Reply::Number(1_200_000));
    assert_eq!(reader.say("COPY page:1 copy"), Reply::Number(1));
    assert_eq!(reader.say("APPEND page:1 !"), Reply::Number(1_200_001));
    assert_eq!(
        [reader.say("GETRANGE page:1 -5 -1"), reader.say("GETRANGE copy 0 3")],
        ["</p>!", "<p>h"].map(Reply::bulk)
    );
}
