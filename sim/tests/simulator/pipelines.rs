//! Tests that a key whose owners are down fails only its own request of a pipeline, and that a pipeline waits for
//! silent owners only once.

use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use futures_util::future::join_all;
use rumour::internals::LocalServer;
use rumour::{NamespaceSettings, Tuning};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

use crate::{first_or_all, output_of};

const QUORUM: &str = "RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM";
/// The number of requests that share a round trip.
const REQUESTS: usize = 32;
/// The time in which new members catch up, and in which a crashed member is found to be down.
const CHANGE_BOUND: Duration = Duration::from_secs(20);
const WORKER: usize = 3;

#[derive(Debug, Clone, Copy)]
struct Case {
    replicas: u16,
    setting: &'static str,
    /// A request with a reply of one line, in which `#` stands for a key.
    request: &'static str,
    has_only_own_keys: bool,
    since_crash: Duration,
}

/// Sends a pipeline. Returns its replies, with each error shortened to its sign, and the time that it took.
async fn send(server: &LocalServer, setting: &str, requests: &[String]) -> (Vec<String>, Duration) {
    let mut connection = server.connect();
    assert_eq!(connection.exchange(format!("{setting}\r\n").as_bytes()).await, "+OK\r\n");
    let began = Instant::now();
    let replies = connection.exchange((requests.join("\r\n") + "\r\n").as_bytes()).await;
    let shorten = |reply: &str| if reply.starts_with('-') { "-" } else { reply }.to_owned();
    (String::from_utf8_lossy(&replies).lines().map(shorten).collect(), began.elapsed())
}

/// Crashes two of five nodes, and compares a pipeline with single requests on the same slots. Returns how many times
/// as long as the slowest of those the pipeline took.
fn compare(case: Case) -> f64 {
    let mut settings = Settings::new(1);
    settings.ownership.replicas = NonZeroU16::new(case.replicas);
    let (pipelined, singles) = output_of(run(settings, move |world| async move {
        let tuning = Tuning { rebalance_after: Duration::from_secs(3_600), ..Tuning::default() };
        let cluster = Cluster::new(world, 5, tuning, Writers::Anyone);
        cluster.start_all().await;
        sleep(CHANGE_BOUND).await;
        let engine = cluster.engine(0).unwrap();
        let server = LocalServer::new(engine.clone());
        let tags = (0..).map(|tag| format!("{{{tag}}}"));
        let tags = tags.filter(|tag| !case.has_only_own_keys || engine.holds(tag.as_bytes()));
        let tags = Vec::from_iter(tags.take(REQUESTS));
        let requests = |request: &str, name: &str| {
            Vec::from_iter(tags.iter().map(|tag| request.replace('#', &format!("{tag}{name}"))))
        };
        send(&server, case.setting, &requests("MSET #a 41 #b 41", "")).await;
        // The node drops its copies of foreign keys meanwhile.
        sleep(Duration::from_secs(5)).await;

        cluster.crash(3);
        cluster.crash(4);
        sleep(case.since_crash).await;
        let pipeline = requests(case.request, "a");
        let singles = requests(case.request, "b");
        let singles = join_all(singles.chunks(1).map(|request| send(&server, case.setting, request)));
        let outcome = tokio::join!(send(&server, case.setting, &pipeline), singles);
        cluster.end().await;
        outcome
    }));

    let expected = Vec::from_iter(singles.iter().flat_map(|(replies, _)| replies.clone()));
    let failures = expected.iter().filter(|reply| *reply == "-").count();
    assert!((1..REQUESTS).contains(&failures), "{case:?}: {expected:?}");
    let (replies, took) = pipelined;
    assert_eq!(replies, expected, "{case:?}");
    took.div_duration_f64(singles.iter().map(|(_, took)| *took).max().unwrap())
}

fn compare_at_quorum(request: &'static str, has_only_own_keys: bool) {
    for since_crash in [Duration::ZERO, CHANGE_BOUND] {
        let case = Case { replicas: 3, setting: QUORUM, request, has_only_own_keys, since_crash };
        let slowdown = compare(case);
        assert!(slowdown < 5.0, "the requests did not share their round trips: {slowdown} for {case:?}");
    }
}

#[test]
fn quorum_reads_fail_one_by_one() {
    compare_at_quorum("STRLEN #", false);
}

#[test]
fn quorum_updates_fail_one_by_one() {
    compare_at_quorum("INCR #", false);
}

/// An owner writes without reading first, so it notices a recent crash only when it awaits the acknowledgements.
#[test]
fn blind_quorum_writes_fail_one_by_one() {
    compare_at_quorum("SET # v", true);
}

#[test]
fn forwarded_and_routed_requests_fail_one_by_one() {
    for setting in ["RUMOUR.ROUTE LOCAL", "RUMOUR.ROUTE ALL"] {
        compare(Case {
            replicas: 1,
            setting,
            request: "INCR #",
            has_only_own_keys: false,
            since_crash: CHANGE_BOUND,
        });
    }
}

/// Cuts the first of five nodes off from the `silent` ones. Sends it a long pipeline that takes turns between
/// `requests`, and beside it each request alone.
fn compare_after_cut(setting: &'static str, requests: &'static [&'static str], silent: &'static [usize]) {
    let mut settings = Settings::new(1);
    settings.ownership.replicas = NonZeroU16::new(3);
    let (pipelined, singles) = output_of(run(settings, move |world| async move {
        let cluster = Cluster::new(world, 5, Tuning::default(), Writers::Anyone);
        cluster.start_all().await;
        sleep(CHANGE_BOUND).await;
        let server = LocalServer::new(cluster.engine(0).unwrap());
        // The tilde lets a key have any type in the simulator's checks.
        let requests = |name: &str| {
            let numbered = requests.iter().cycle().zip(0..6 * REQUESTS);
            Vec::from_iter(numbered.map(|(request, tag)| request.replace('#', &format!("~{{{tag}}}{name}"))))
        };
        let pipeline = requests("a");
        let singles = requests("b");

        cluster.cut(Cut::BothWays, &[0], silent);
        let singles = join_all(singles.chunks(1).map(|request| send(&server, setting, request)));
        tokio::join!(send(&server, setting, &pipeline), singles)
    }));

    let (replies, took) = pipelined;
    let slowest = singles.iter().map(|(_, took)| *took).max().unwrap();
    assert!(took < slowest + Duration::from_secs(1), "{setting}, {requests:?}: {took:?}, alone {slowest:?}");
    let expected = Vec::from_iter(singles.into_iter().flat_map(|(replies, _)| replies));
    assert_eq!(replies, expected, "{setting}, {requests:?}");
}

/// Cuts a node of three servers and a worker off, and checks that a pipeline fails as soon as its first request.
fn refuse_after_cut(node: usize, request: &'static str) {
    let simulation = Simulation::new(1).nodes(WORKER + 1).configure(|node, builder| {
        let builder = builder
            .bootstrap_expect(NonZeroUsize::new(WORKER).unwrap())
            .namespace(NamespaceSettings::new("locks", "lock:").strong());
        if node == WORKER { builder.own_nothing() } else { builder }
    });
    let ((replies, took), (_, alone)) = output_of(simulation.run(move |cluster| async move {
        sleep(CHANGE_BOUND).await;
        let server = LocalServer::new(cluster.engine(node).unwrap());
        let setting = "RUMOUR.ROUTE LOCAL";
        let requests = Vec::from_iter((0..6 * REQUESTS).map(|tag| request.replace('#', &tag.to_string())));
        send(&server, setting, &requests[..1]).await;

        cluster.cut(Cut::BothWays, &[node], &Vec::from_iter((0..=WORKER).filter(|other| *other != node)));
        tokio::join!(send(&server, setting, &requests[1..]), send(&server, setting, &requests[..1]))
    }));
    assert!(replies.iter().all(|reply| reply == "-"), "{request}: {replies:?}");
    assert!(took < alone + Duration::from_secs(1), "{request}: {took:?}, alone {alone:?}");
}

#[test]
fn pipeline_waits_only_once_for_a_silent_lock_group() {
    refuse_after_cut(0, "GET lock:#");
    refuse_after_cut(WORKER, "INCR lock:#");
}

#[test]
fn pipeline_at_a_cut_off_worker_waits_no_longer_than_one_request() {
    refuse_after_cut(WORKER, "SET # v");
    refuse_after_cut(WORKER, "STRLEN #");
    refuse_after_cut(WORKER, "MSET {#}a 1 {#}b 2");
}

#[test]
fn pipeline_at_a_cut_off_node_waits_no_longer_than_one_request() {
    for setting in ["RUMOUR.ROUTE LOCAL", QUORUM, "RUMOUR.ROUTE ALL"] {
        for requests in first_or_all::<&[&str], 4>([
            &["STRLEN #", "HLEN #"],
            &["GET #"],
            &["SET # v"],
            &["INCR #", "EXISTS #"],
        ]) {
            compare_after_cut(setting, requests, &[1, 2, 3, 4]);
        }
    }
}

#[test]
fn pipeline_that_has_waited_in_vain_still_uses_the_owners_that_respond() {
    compare_after_cut(QUORUM, &["STRLEN #", "SET # v"], &[3, 4]);
    compare_after_cut("RUMOUR.ROUTE LOCAL", &["STRLEN #", "HLEN #"], &[2, 3, 4]);
}
