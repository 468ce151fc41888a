//! The order of a sorted set, from both ends.

use rumour::{Bytes, Node};

fn names(members: Vec<(Bytes, f64)>) -> Vec<Bytes> {
    members.into_iter().map(|(name, _)| name).collect()
}

#[tokio::test]
async fn ranges_and_ranks_count_from_either_end() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let board = cache.sorted_set("board");
    assert_eq!(board.rank("ada").await, Ok(None));
    for (name, score) in [("ada", 1.0), ("bob", 2.0), ("cy", 2.0), ("di", 3.0)] {
        board.put(name, score).await.unwrap();
    }

    assert_eq!(names(board.range_by_rank(1..=2).await.unwrap()), ["bob", "cy"]);
    assert_eq!(names(board.rev_range_by_rank(0..=1).await.unwrap()), ["di", "cy"]);
    assert_eq!(names(board.rev_range_by_rank(3..=usize::MAX).await.unwrap()), ["ada"]);
    assert_eq!(board.rev_range_by_rank(9..=12).await, Ok(Vec::new()));
    assert_eq!(names(board.rev_range_by_score(1.0..=2.0).await.unwrap()), ["cy", "bob", "ada"]);
    assert_eq!(board.rank("bob").await, Ok(Some(1)));
    assert_eq!(board.rev_rank("bob").await, Ok(Some(2)));
    assert_eq!(board.rev_rank("nobody").await, Ok(None));
}
