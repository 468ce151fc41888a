use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn info(name: &str, incarnation: u64) -> PeerInfo {
    PeerInfo {
        node: name.parse().expect("a name"),
        incarnation,
        started_ms: incarnation,
        addr: SocketAddr::from(([10, 0, 0, 1], 7400 + incarnation as u16)),
    }
}

fn seen(name: &str, incarnation: u64, alive: bool) -> Seen {
    let info = info(name, incarnation);
    Seen { addr: info.addr, info, alive, reported: Reported::Ready, redis: None, sentinel: None }
}

fn view() -> MembershipView {
    MembershipView::new(info("me", 1), 3 * SECOND)
}

fn state(view: &MembershipView, name: &str) -> Option<MemberState> {
    view.peer(&name.parse().expect("a name")).map(|member| member.state)
}

#[tokio::test(start_paused = true)]
async fn a_peer_goes_from_joining_to_healthy_to_suspect_to_down_and_back() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    assert_eq!(state(&view, "b"), Some(MemberState::Joining));
    view.observe(&[seen("b", 2, true)], t0 + SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Healthy));

    view.disconnected(&info("b", 2), t0 + 2 * SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Healthy), "a link that breaks for a moment is no news");
    view.observe(&[seen("b", 2, false)], t0 + 4 * SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Suspect));
    view.observe(&[seen("b", 2, false)], t0 + 5 * SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Down));

    view.connected(&info("b", 2), t0 + 6 * SECOND);
    view.observe(&[seen("b", 2, true)], t0 + 6 * SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Healthy));
}

#[tokio::test(start_paused = true)]
async fn moved_peer_is_listed_and_dialed_at_its_new_address() {
    let (mut view, addr) = (view(), SocketAddr::from(([10, 0, 0, 9], 7400)));
    view.observe(&[seen("b", 2, true)], Instant::now());
    view.observe(&[Seen { addr, ..seen("b", 2, true) }], Instant::now());
    assert_eq!(Vec::from_iter(view.peers().map(|member| member.addr).chain(view.unconnected())), [addr; 2]);
}

#[tokio::test(start_paused = true)]
async fn disconnected_peer_alive_in_gossip_is_suspect_not_down() {
    let (mut view, t0) = (view(), Instant::now());
    view.observe(&[seen("b", 2, true)], t0);
    view.observe(&[seen("b", 2, true)], t0 + 60 * SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Suspect));
}

#[tokio::test(start_paused = true)]
async fn connection_from_new_incarnation_overrides_stale_gossip() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    view.observe(&[seen("b", 2, true)], t0);
    let events = view.connected(&info("b", 5), t0 + SECOND);
    assert_eq!(events[0], ViewEvent::Joined { node: info("b", 5).node, replaces: Some(2) });
    view.disconnected(&info("b", 2), t0 + SECOND);
    view.observe(&[seen("b", 2, true), seen("b", 5, true)], t0 + 2 * SECOND);
    let member = view.peer(&info("b", 5).node).expect("listed");
    assert_eq!((member.incarnation, member.state), (5, MemberState::Healthy));
}

#[tokio::test(start_paused = true)]
async fn gossip_alone_does_not_replace_a_live_incarnation() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    view.observe(&[seen("b", 2, true), seen("b", 5, true)], t0);
    assert_eq!(view.peer(&info("b", 2).node).expect("listed").incarnation, 2);
    assert_eq!(view.holder(&info("b", 5)), Some(info("b", 2)));
    assert_eq!(view.holder(&info("b", 2)), None);
    assert_eq!(view.holder(&info("c", 9)), None);
}

#[tokio::test(start_paused = true)]
async fn stale_gossip_does_not_relist_a_departed_peer() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    view.observe(&[seen("b", 2, true)], t0);
    view.reported(&info("b", 2), Reported::Leaving, t0);
    assert_eq!(state(&view, "b"), Some(MemberState::Leaving));
    let events = view.disconnected(&info("b", 2), t0);
    assert_eq!(events, [ViewEvent::Left { node: info("b", 2).node, incarnation: 2, for_good: true }]);
    view.observe(&[seen("b", 2, true)], t0 + SECOND);
    assert_eq!(state(&view, "b"), None);
    view.connected(&info("b", 3), t0 + SECOND);
    assert_eq!(state(&view, "b"), Some(MemberState::Joining), "a new start is welcome");
}

#[tokio::test(start_paused = true)]
async fn stopped_peer_without_seeds_is_dialed_until_it_returns() {
    for dialed in [1, 0] {
        let (mut view, t0) = (view(), Instant::now());
        view.connected(&info("b", 2), t0);
        view.reported(&info("b", 2), Reported::Leaving, t0);
        if dialed > 0 {
            view.await_return(&info("b", 2));
        }
        view.disconnected(&info("b", 2), t0);
        assert_eq!(view.unconnected().count(), dialed);
        view.connected(&info("b", 3), t0 + SECOND);
        assert_eq!(view.unconnected().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn duplicate_name_is_reported_only_for_a_live_node() {
    let (mut view, t0) = (view(), Instant::now());
    assert_eq!(view.observe(&[seen("me", 7, false), seen("me", 1, true)], t0), []);
    assert_eq!(view.observe(&[seen("me", 7, true)], t0), [ViewEvent::Twin { other: info("me", 7) }]);
}

#[tokio::test(start_paused = true)]
async fn dead_nodes_that_gossip_remembers_are_not_listed() {
    let (mut view, t0) = (view(), Instant::now());
    assert_eq!(view.observe(&[seen("b", 2, false)], t0), []);
    assert_eq!(state(&view, "b"), None);
}

#[tokio::test(start_paused = true)]
async fn connected_peer_is_unseen_until_gossip_shows_it() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    view.observe(&[seen("c", 3, true)], t0);
    assert_eq!(view.unseen_in_gossip().collect::<Vec<_>>(), [info("b", 2).addr]);
    view.observe(&[seen("b", 2, true), seen("c", 3, true)], t0);
    assert_eq!(view.unseen_in_gossip().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_unconnected_peers_are_dialed() {
    let (mut view, t0) = (view(), Instant::now());
    view.connected(&info("b", 2), t0);
    view.observe(&[seen("b", 2, true), seen("c", 3, true)], t0);
    assert_eq!(view.unconnected().collect::<Vec<_>>(), [info("c", 3).addr]);
}

#[test]
fn forgotten_incarnation_stays_unlisted_until_it_is_readmitted() {
    let (mut view, t0, b) = (view(), Instant::now(), info("b", 2));
    view.connected(&b, t0);
    assert!(view.readmit(&b, t0).is_empty() && view.dismiss(&info("b", 3)).is_empty());
    assert_eq!(view.forget(&b.node, &BTreeSet::from([3])), []);
    assert_eq!((view.incarnation(&b.node), view.state(&b.node)), (Some(2), Some(MemberState::Joining)));
    let dismissed = ViewEvent::Dismissed { node: b.node.clone(), incarnation: 2 };
    assert_eq!(view.forget(&b.node, &BTreeSet::from([2])), [dismissed]);
    assert!(view.connected(&b, t0).is_empty() && view.peers().next().is_none());
    assert_eq!(view.readmit(&b, t0), [ViewEvent::Joined { node: b.node.clone(), replaces: None }]);
    assert!(view.connected(&info("b", 3), t0).is_empty() && view.peers().count() == 1);
}

#[test]
fn gossip_replaces_only_a_silent_and_disconnected_incarnation_by_a_live_one() {
    for (is_connected, is_alive, is_next_alive, expected) in
        [(false, false, true, 5), (true, false, true, 2), (false, true, true, 2), (false, false, false, 2)]
    {
        let (mut view, t0, b) = (view(), Instant::now(), info("b", 2));
        view.connected(&b, t0);
        view.disconnected(&info("b", if is_connected { 1 } else { 2 }), t0);
        view.observe(&[seen("b", 2, is_alive), seen("b", 5, is_next_alive)], t0);
        assert_eq!(view.incarnation(&b.node), Some(expected));
    }
}

#[test]
fn connected_peer_that_gossip_has_dropped_is_suspect_after_a_second_and_never_down() {
    let (mut view, t0, b) = (view(), Instant::now(), info("b", 2));
    view.connected(&b, t0);
    view.observe(&[seen("b", 2, true)], t0);
    let changed = ViewEvent::Changed { node: b.node, from: MemberState::Healthy, to: MemberState::Suspect };
    let events = [0, 1, 60].map(|seconds| view.observe(&[], t0 + SECOND * seconds));
    assert_eq!(events, [vec![], vec![changed], vec![]]);
}
