use super::*;

fn listen(
    keys: &Arc<TrackedKeys>,
    skips_own: bool,
    prefixes: &[&'static str],
) -> (ListenerGuard, Arc<Inbox>) {
    let inbox = Arc::new(Inbox::default());
    let prefixes = prefixes.iter().map(|prefix| Bytes::from(*prefix)).collect();
    (keys.listen(Arc::clone(&inbox), skips_own, Some(0), prefixes), inbox)
}

fn keys(names: &[&'static str]) -> Option<Changed> {
    Some(Changed::Keys(names.iter().map(|name| Bytes::from(*name)).collect()))
}

#[test]
fn tracked_keys_notify_once_and_prefixes_notify_always() {
    let all = Arc::new(TrackedKeys::default());
    let (reader, read) = listen(&all, false, &[]);
    let (broad, received) = listen(&all, true, &["user:", "b"]);
    reader.track(b"a");
    reader.track(b"a");
    for key in ["a", "a", "user:1", "user"] {
        all.changed(key.as_bytes(), None, Reason::default);
    }
    all.changed(b"b", Some(broad.id), Reason::default);
    all.changed(b"b", Some(reader.id), Reason::default);
    all.changed(b"\xffdb\xff\x01b", None, Reason::default);
    assert_eq!((read.take(), received.take()), (keys(&["a"]), keys(&["user:1", "b"])));
    assert_eq!((read.take(), received.take()), (None, None));
    reader.track(b"a");
    drop(reader);
    all.changed(b"a", None, Reason::default);
    assert_eq!(read.take(), None);
    all.all_changed(Reason::default());
    assert_eq!(received.take(), Some(Changed::Everything));
    drop(broad);
    assert!(!all.has_any.load(SeqCst));
}

#[test]
fn overflowing_inbox_invalidates_everything() {
    let all = Arc::new(TrackedKeys::default());
    let (_tracker, inbox) = listen(&all, false, &[""]);
    (0..=PENDING_LIMIT).for_each(|n| all.changed(&n.to_le_bytes(), None, Reason::default));
    assert_eq!(inbox.take(), Some(Changed::Everything));
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_long_tracking_too_many_keys_invalidates_some_immediately() {
    let all = Arc::new(TrackedKeys::default());
    let (tracker, inbox) = listen(&all, false, &[]);
    (0..1_100_000u64).for_each(|n| tracker.track(&n.to_le_bytes()));
    assert!(all.parts.iter().all(|part| part.lock().keys.len() <= KEYS_LIMIT));
    assert_eq!(inbox.take(), Some(Changed::Everything));
}

#[test]
fn peer_invalidations_reach_clients_but_not_other_peers() {
    let (all, for_peer) = (Arc::new(TrackedKeys::default()), Arc::<Inbox>::default());
    let _peer = all.listen_for_peer(Arc::clone(&for_peer), vec![Bytes::new()]);
    assert_eq!(all.wanted(), None);
    let (_client, inbox) = listen(&all, false, &["a"]);
    assert_eq!(all.wanted(), Some(["a".into()].into()));
    for changed in [Changed::Keys(vec!["a".into()]), Changed::Everything] {
        all.handle_notices(&changed.clone().into());
        assert_eq!((inbox.take(), for_peer.take()), (Some(changed), None));
    }
}

#[cfg(feature = "redis")]
#[test]
fn invalidation_that_overtakes_a_fetch_is_not_missed() {
    let all = TrackedKeys::default();
    let before = all.notices();
    all.handle_notices(&Changed::Keys(vec!["a".into()]).into());
    assert!(all.has_notice_after(b"a", before) && !all.has_notice_after(b"b", before));
    assert!(!all.has_notice_after(b"a", all.notices()));
    all.handle_notices(&Changed::Everything.into());
    assert!(all.has_notice_after(b"b", before));
}

#[test]
fn long_keys_are_bounded_by_their_bytes() {
    let mut part = Part::default();
    let forgotten: usize = (0..10).map(|n| part.insert(&vec![n; KEY_BYTES_LIMIT / 4], 1).len()).sum();
    assert_eq!((forgotten, part.key_bytes), (6, KEY_BYTES_LIMIT));
}

#[test]
fn new_prefix_invalidates_only_its_own_listener() {
    let all = Arc::new(TrackedKeys::default());
    let listeners = [&[][..], &["ab"], &["b"]].map(|prefixes| listen(&all, false, prefixes));
    all.invalidate_uncovered(&["a".into()].into());
    assert_eq!(listeners.map(|(_, inbox)| inbox.take()), [None, None, Some(Changed::Everything)]);
}
