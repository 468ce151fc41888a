use super::*;

const KEY: &[u8] = b"k";

/// Test fixture that runs one search at a time with a manual clock.
struct Looking {
    search: Search,
    paces: PeerLatencies,
    now: Instant,
}

fn node(name: &str) -> NodeId {
    name.parse().expect("a name")
}

fn nodes(names: &str) -> Vec<NodeId> {
    names.split_whitespace().map(node).collect()
}

impl Looking {
    fn at(owners: &str, others: &str) -> Self {
        let mut looking =
            Self { search: Search::default(), paces: PeerLatencies::default(), now: Instant::now() };
        looking.begin(owners, others);
        looking
    }

    fn begin(&mut self, owners: &str, others: &str) {
        let sources = KeySources { owners: nodes(owners), others: nodes(others), ..KeySources::default() };
        self.search.add(Bytes::from_static(KEY), sources, &self.paces, self.now);
    }

    /// Advances the clock by `after_ms` and returns the nodes to ask.
    fn asks(&mut self, after_ms: u64) -> Vec<String> {
        self.now += Duration::from_millis(after_ms);
        let next = self.search.next(&mut self.paces, self.now);
        assert_eq!(next.ended, []);
        next.questions.into_keys().map(|node| node.to_string()).collect()
    }

    /// Asserts that the search ends unresolved, and returns whether the key is in doubt.
    fn ends(&mut self) -> bool {
        let next = self.search.next(&mut self.paces, self.now);
        assert!(next.questions.is_empty() && self.search.is_over());
        next.ended[0].1
    }
}

#[test]
fn second_owner_is_asked_once_first_is_late() {
    let mut looking = Looking::at("a b c", "d");
    assert_eq!(looking.asks(0), ["a"]);
    assert_eq!(looking.asks(1), [""; 0]);
    let late_at = looking.search.next_wakeup().expect("another one may be asked");
    let wait_ms = (late_at - looking.now).as_millis() as u64;
    assert_eq!(looking.asks(wait_ms), ["b"]);
    assert!(looking.search.answered(&node("b"), KEY, true) && looking.search.is_over());
    assert!(!looking.search.answered(&node("a"), KEY, true), "it comes too late");
    // The late owner is asked last for a while.
    looking.begin("a b c", "d");
    assert_eq!(looking.asks(0), ["b"]);
    looking.now += SKIP_DURATION;
    looking.begin("a b c", "d");
    assert_eq!(looking.asks(0), ["a"]);
}

#[test]
fn late_threshold_follows_typical_peer_latency() {
    let mut paces = PeerLatencies::default();
    let far = node("far");
    for n in 0..2_000 {
        // Simulate an occasional large value.
        let took = if n % 50 == 0 { 900 } else { 80 };
        paces.answered(&far, Duration::from_millis(took));
    }
    let late = paces.late_after(&far);
    assert!(late > Duration::from_millis(160) && late < Duration::from_millis(600), "{late:?}");
    (0..2_000).for_each(|_| paces.answered(&far, Duration::from_micros(200)));
    assert_eq!(paces.late_after(&far), LATE_MIN);
}

#[test]
fn hedged_requests_are_limited_to_a_tenth() {
    let mut paces = PeerLatencies { saved: 0, ..PeerLatencies::default() };
    let (mut asked, mut twice, mut now) = (0, 0, Instant::now());
    for n in 0..1_000 {
        let mut search = Search::default();
        let sources = KeySources { owners: nodes("a b"), ..KeySources::default() };
        search.add(Bytes::from(n.to_string()), sources, &paces, now);
        asked += search.next(&mut paces, now).questions.len();
        now += DELAY_MAX;
        twice += search.next(&mut paces, now).questions.len();
        assert!(search.next_wakeup().is_none_or(|at| at > now), "it would spin");
    }
    assert!(asked == 1_000 && (90..=112).contains(&twice), "{twice}");
}

#[test]
fn key_is_missing_once_all_reachable_owners_lack_it() {
    let mut looking = Looking::at("a b", "d e");
    for owner in ["a", "b"] {
        assert_eq!(looking.asks(0), [owner]);
        looking.search.answered(&node(owner), KEY, false);
    }
    // The owners may have evicted the key. Other nodes may have accepted writes in their place, but are
    // awaited only until they are late.
    assert_eq!(looking.asks(0), ["d", "e"]);
    looking.search.unanswered(&node("d"), KEY, true);
    looking.now = looking.search.next_wakeup().expect("the other one is late some time");
    assert!(!looking.ends());
}

#[test]
fn key_is_in_doubt_if_owners_are_silent_or_absent() {
    for (within_reach, in_doubt) in [(true, true), (false, false)] {
        let mut looking = Looking::at("a b", "");
        assert_eq!(looking.asks(0), ["a"]);
        looking.search.unanswered(&node("a"), KEY, within_reach);
        assert_eq!(looking.asks(0), ["b"]);
        looking.search.answered(&node("b"), KEY, false);
        assert_eq!(looking.ends(), in_doubt);
    }
    let mut looking = Looking::at("a", "");
    assert_eq!(looking.asks(0), ["a"]);
    looking.search.unanswered(&node("a"), KEY, false);
    assert!(looking.ends(), "nobody has answered");
    let mut looking = Looking::at("a", "");
    let sources = KeySources { owners: nodes("a"), out_of_sight: true, ..KeySources::default() };
    looking.search.add(Bytes::from_static(KEY), sources, &looking.paces, looking.now);
    assert_eq!(looking.asks(0), ["a"]);
    looking.search.answered(&node("a"), KEY, false);
    assert!(looking.ends(), "another owner may be alive");
    let mut looking = Looking::at("", "d");
    assert_eq!(looking.asks(0), ["d"]);
    assert_eq!(looking.search.next_wakeup(), None, "nobody else knows");
    looking.search.answered(&node("d"), KEY, false);
    assert!(looking.ends());
}
