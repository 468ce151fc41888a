use proptest::prelude::*;

use super::*;

/// Wed, 01 Jan 2020 00:00:00 GMT.
const NOW_MS: u64 = 1_577_836_800_000;

/// Judges a response with these header lines, for which the handler took two seconds.
fn judge(status: u16, lines: &str) -> Verdict {
    let default_ttl = Some(Duration::from_secs(7));
    let rules = Rules { prefix: String::new(), credentials: Vec::new(), default_ttl, body_bytes_limit: 0 };
    let pairs = lines.lines().filter_map(|line| line.split_once(": "));
    let headers = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    rules.judge(StatusCode::from_u16(status).unwrap(), &headers, NOW_MS - 2000, NOW_MS)
}

fn seconds_left(status: u16, lines: &str) -> Option<u64> {
    match judge(status, lines) {
        Verdict::Store { freshness, .. } => Some(freshness.expires_ms.saturating_sub(NOW_MS) / 1000),
        Verdict::Forbidden | Verdict::Useless => None,
    }
}

#[test]
fn lifetime_comes_from_the_directives_then_expires_then_the_default() {
    for (lines, expected) in [
        ("", Some(7)),
        ("cache-control: public", Some(7)),
        ("cache-control: , Max-Age=\"60\",, other=\"a, \\\"private\"", Some(60)),
        ("cache-control: max-age=60\ncache-control: max-age=20", Some(20)),
        ("cache-control: max-age=60, s-maxage=90\nexpires: 0", Some(90)),
        ("cache-control: max-age=99999999999999999999999", Some(1 << 31)),
        ("cache-control: max-age=60, no-store, must-understand", Some(60)),
        ("cache-control: max-age=60\ncdn-cache-control: max-age=5", Some(5)),
        ("expires: Wed, 01 Jan 2020 00:01:00 GMT", Some(60)),
        ("expires: MON, 01 JAN 2020 00:01:00 gmt", Some(60)),
        ("expires: Wed Jan  1 00:01:00 2020\ndate: Wed, 01 Jan 2020 00:00:20 GMT", Some(40)),
        ("expires: Wed, 01 Jan 2020 00:01:00 UTC", None),
        ("expires: Wed, 01 Jan 2020 00:01:00 GMT\nexpires: Wed, 01 Jan 2020 00:02:00 GMT", None),
        ("expires: Wed, 01 Jan 2020 00:01:00 GMT\npragma: no-cache", None),
        ("cache-control: privat", None),
    ] {
        assert_eq!(seconds_left(200, lines), expected, "{lines}");
    }
}

#[test]
fn age_is_the_greater_of_the_stated_and_the_apparent_one() {
    for (lines, expected) in [
        ("age: 10", Some(48)),
        ("age: 10, 7200", Some(48)),
        ("age: 7200, 0", None),
        ("age: 7200\nage: 0", None),
        ("age: 7200;source=edge", None),
        ("age: -1", Some(60)),
        ("age: 10\ndate: Tue, 31 Dec 2019 23:59:30 GMT", Some(30)),
        ("date: Tue, 31 Dec 2019 23:00:00 GMT", None),
    ] {
        assert_eq!(seconds_left(200, &format!("cache-control: max-age=60\n{lines}")), expected, "{lines}");
    }
}

#[test]
fn malformed_or_restrictive_headers_forbid_storing() {
    for line in [
        "cache-control: public; private",
        "cache-control: other=\"open, private",
        "cache-control: s-maxage",
        "cache-control: s-maxage=1.5",
        "cache-control: s-maxage = 5",
        "cache-control: private=\"x-user\"",
        "cache-control: no-cache=\"x-user\"",
        "cdn-cache-control: private",
        "vary: \"x-user\"",
    ] {
        assert_eq!(judge(200, &format!("cache-control: max-age=60\n{line}")), Verdict::Forbidden, "{line}");
    }
}

#[test]
fn statuses_that_concern_one_client_are_not_stored() {
    let is_stored = |status| seconds_left(status, "cache-control: max-age=60").is_some();
    assert!([200, 204, 301, 404, 499, 503].into_iter().all(is_stored));
    assert!(![101, 206, 304, 401, 403, 412, 429, 431, 511].into_iter().any(is_stored));
    assert_eq!(seconds_left(404, ""), None);
}

#[test]
fn response_that_is_never_fresh_needs_an_entity_tag() {
    assert_eq!(seconds_left(200, "cache-control: max-age=0\netag: \"v\""), Some(0));
    assert_eq!(
        seconds_left(200, "cache-control: no-cache\nlast-modified: Wed, 01 Jan 2020 00:00:00 GMT"),
        None
    );
}

proptest! {
    #[test]
    fn nothing_around_it_hides_a_private(before in "[a-z=\"\\\\,; 0-9-]{0,12}", after in "[ -~]{0,12}") {
        let verdict = judge(200, &format!("cache-control: max-age=60\ncache-control: {before}\ncache-control: private,{after}"));
        prop_assert_eq!(verdict, Verdict::Forbidden);
    }
}
