//! The OTLP exporter, as a collector sees it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::Value;

use super::collector::{Answer, Collector, Export};
use super::output;
use crate::authority::Authority;
use crate::slots::settled_cluster;
use crate::support::{Node, PATIENCE, Reply, Spec, TempDir, free_ports, local, wait_for, write_keys};

fn serve(dir: &TempDir, flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Node {
    let spec = flags.iter().fold(Spec::keyed(dir, "a"), |spec, (flag, value)| spec.with(flag, value));
    spec.serve_as(|command| _ = command.envs(variables.iter().copied()))
}

/// Starts a node that traces every command.
fn traced(dir: &TempDir, url: &str, variables: &[(&str, &str)]) -> Node {
    serve(dir, &[("--otlp", url), ("--trace-share", "1")], variables)
}

fn make_span(node: &Node) {
    assert_eq!(node.say("SET k v"), Reply::ok());
}

#[track_caller]
fn wait_lost(node: &Node, spans: u64) {
    node.wait_status(PATIENCE, |status| status["refused"]["spans"] == spans);
}

#[test]
fn a_command_is_traced_through_its_owners_to_a_collector() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let nodes =
        settled_cluster(&dir, 2, |spec| spec.with("--otlp", &collector.url()).with("--trace-share", "1"));
    let mut client = nodes[0].client_with("RUMOUR.CONSISTENCY WRITE ALL");
    assert_eq!(client.say("SET secret v"), Reply::ok());
    let mut exports = Vec::new();
    wait_for("the trace is complete", PATIENCE, || {
        exports.extend(collector.take());
        let child = |parent: &Value, node: &str, name: &str| {
            let of_node =
                exports.iter().filter(|export| export.resource("service.instance.id") == Some(node));
            let mut spans = of_node.flat_map(Export::spans);
            let found = spans.find(|span| span["name"] == name && span["parentSpanId"] == *parent);
            found.map(|span| &span["spanId"]).ok_or_else(|| format!("{exports:?}"))
        };
        child(child(child(&"".into(), "a", "set")?, "a", "replicate")?, "b", "replicate").map(drop)
    });
    assert!(exports.iter().all(|export| export.path == "/v1/traces"));
    assert!(!format!("{exports:?}").contains("secret"));
}

#[test]
fn transient_failures_are_retried() {
    let (dir, port) = (TempDir::new(), free_ports(1));
    let node = traced(&dir, &format!("http://{}", local(port)), &[("OTEL_EXPORTER_OTLP_TIMEOUT", "1000")]);
    make_span(&node);
    node.wait_log("collector");
    let collector = Collector::listen(port, None);
    // The refused connection is retried.
    let mut sent = vec![collector.next().body];
    let statuses = ["429 Busy", "502 Gateway", "503 Busy", "504 Gateway"].map(Answer::status);
    for answer in statuses.into_iter().chain([Answer::Disconnect, Answer::Never]) {
        collector.answer([answer]);
        make_span(&node);
        // On a slow machine an earlier batch may time out and arrive once more.
        let mut bodies = std::iter::repeat_with(|| collector.next().body).filter(|body| !sent.contains(body));
        let (first, retry) = (bodies.next().unwrap(), bodies.next().unwrap());
        assert_eq!(first, retry);
        sent.push(first);
    }
    assert_eq!(node.refused("spans"), 0);
}

#[test]
fn retry_after_is_honoured_as_seconds_and_as_a_date() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let node = traced(&dir, &collector.url(), &[]);
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3));
    collector.answer([
        Answer::status(&format!("429 Busy\r\nRetry-After: {date}")),
        Answer::status("503 Busy\r\nRetry-After: 1"),
    ]);
    make_span(&node);
    let [first, second, third] = [(); 3].map(|()| collector.next());
    assert!(second.at >= httpdate::parse_http_date(&date).unwrap());
    assert!(third.at >= second.at + Duration::from_secs(1));
    assert_eq!(first.body, third.body);
}

#[test]
fn rejected_spans_are_counted_and_not_retried() {
    let (dir, collector, elsewhere) = (TempDir::new(), Collector::start(), Collector::start());
    let node = traced(&dir, &collector.url(), &[]);
    let partial = |count: &str| {
        let body = format!(r#"{{"partialSuccess":{{"rejectedSpans":{count},"errorMessage":"too old"}}}}"#);
        Answer::Http("200 OK".to_owned(), body)
    };
    let moved = Answer::status(&format!("302 Found\r\nLocation: {}", elsewhere.url()));
    // A collector cannot reject more spans than it was sent.
    let answers =
        [partial(r#""1""#), partial("7"), Answer::status("400 Bad"), Answer::status("500 Bug"), moved];
    for (lost, answer) in (1..).zip(answers) {
        collector.answer([answer]);
        make_span(&node);
        wait_lost(&node, lost);
        assert_eq!(collector.take().len(), 1);
    }
    node.wait_log("too old");
    collector.answer([partial("0"), Answer::status("308 Moved\r\nLocation: /new")]);
    let exports = [(); 2].map(|()| {
        make_span(&node);
        collector.next()
    });
    let redirected = collector.next();
    assert_eq!((redirected.path.as_str(), &redirected.body), ("/new", &exports[1].body));
    assert_eq!(node.refused("spans"), 5);
}

#[test]
fn batches_share_one_connection() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let node = traced(&dir, &collector.url(), &[]);
    collector.answer([Answer::status("200 OK"), Answer::status("400 Bad")]);
    let connections = [(); 3].map(|()| {
        make_span(&node);
        collector.next().connection
    });
    assert_eq!(connections, [0; 3]);
}

fn assert_flushed_by(stop: impl FnOnce(&Node)) {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let mut node = traced(&dir, &collector.url(), &[]);
    // The exporter is waiting to retry when the node stops.
    collector.answer([Answer::status("503 Busy\r\nRetry-After: 1")]);
    make_span(&node);
    collector.next();
    write_keys(node.addr(), 0..50, "x");
    stop(&node);
    assert!(node.wait_end(PATIENCE).success());
    assert_eq!(collector.take().iter().flat_map(Export::spans).count(), 51);
}

#[test]
fn spans_are_flushed_when_a_node_leaves() {
    assert_flushed_by(|node| assert!(node.run(&["leave"]).status.success()));
}

#[test]
fn spans_are_flushed_at_sigterm_and_ctrl_c() {
    for signal in ["TERM", "INT"] {
        assert_flushed_by(|node| node.signal(signal));
    }
}

#[test]
fn a_silent_collector_does_not_keep_a_node_from_stopping() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let mut node = traced(&dir, &collector.url(), &[("OTEL_EXPORTER_OTLP_TIMEOUT", "600000")]);
    collector.answer([Answer::Never]);
    make_span(&node);
    collector.next();
    node.shut_down();
    assert!(node.log().contains("the last spans are lost"));
}

#[test]
fn headers_and_resource_come_from_the_environment_and_headers_stay_secret() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let variables = [
        ("OTEL_EXPORTER_OTLP_HEADERS", "overridden=1"),
        ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "Authorization=Bearer%20zqzqzqzqzq+==, x-team = a%2Cb,zqzq,"),
        ("OTEL_SERVICE_NAME", "sessions"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=overridden,region=eu%20west"),
        ("RUMOUR_LOG", "trace"),
    ];
    let node = traced(&dir, &collector.url(), &variables);
    collector
        .answer([Answer::Http("401 No".to_owned(), r#"{"message":"bad token zqzqzqzqzq+=="}"#.to_owned())]);
    make_span(&node);
    let export = collector.next();
    let header = |name| export.headers.get(name).map(String::as_str);
    assert_eq!(
        ["authorization", "x-team", "overridden"].map(header),
        [Some("Bearer zqzqzqzqzq+=="), Some("a,b"), None]
    );
    assert_eq!(
        ["service.name", "region", "service.instance.id"].map(|key| export.resource(key)),
        ["sessions", "eu west", "a"].map(Some)
    );
    node.wait_log("bad token");
    output(&dir, &format!("debug --admin http://{}", local(node.spec.admin())));
    let shown = node.log() + &std::fs::read_to_string(dir.path().join("rumour-debug.json")).unwrap();
    assert!(shown.contains("entry 3 of OTEL_EXPORTER_OTLP_TRACES_HEADERS") && !shown.contains("zqzq"));
}

#[test]
fn invalid_variables_are_logged_and_not_fatal() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let variables = [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "gzip"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "content-length=1"),
        ("OTEL_RESOURCE_ATTRIBUTES", "region"),
        ("OTEL_SDK_DISABLED", "yes"),
    ];
    let node = traced(&dir, &local(collector.port).to_string(), &variables);
    make_span(&node);
    assert_eq!(collector.next().path, "/v1/traces");
    for (name, _) in variables {
        node.wait_log(name);
    }
}

#[test]
fn otel_sdk_disabled_turns_traces_off() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let mut node = traced(&dir, &collector.url(), &[("OTEL_SDK_DISABLED", "TRUE")]);
    make_span(&node);
    node.shut_down();
    assert!(collector.take().is_empty() && node.log().contains("OTEL_SDK_DISABLED"));
}

#[test]
fn a_collector_is_reached_by_mutual_tls() {
    let dir = TempDir::new();
    let authority = Authority::new(&dir, "ours");
    authority.issue(&dir, "localhost");
    authority.issue(&dir, "node");
    let certificate = |name| CertificateDer::from_pem_file(dir.path().join(name)).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.path().join("localhost.ours.key")).unwrap();
    let (mut roots, provider) =
        (rustls::RootCertStore::empty(), Arc::new(rumour_transport::certificates::provider()));
    roots.add(certificate("ours.pem")).unwrap();
    let clients =
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build().unwrap();
    let tls =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let tls =
        tls.with_client_cert_verifier(clients).with_single_cert(vec![certificate("localhost.ours.pem")], key);
    let collector = Collector::listen(0, Some(tls.unwrap().into()));
    let with_key = |key| {
        let variables = [
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "ours.pem"),
            ("OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", "node.ours.pem"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", key),
        ];
        let node = traced(&dir, &format!("https://localhost:{}", collector.port), &variables);
        make_span(&node);
        node
    };
    let _node = with_key("node.ours.key");
    assert_eq!(collector.next().spans().len(), 1);
    with_key("localhost.ours.key").wait_log("OTEL_EXPORTER_OTLP_CLIENT_KEY");
}

#[test]
fn the_endpoint_and_the_sampler_come_from_the_environment() {
    let (dir, collector) = (TempDir::new(), Collector::start());
    let (root, base) = (collector.url(), format!("{}/base/", collector.url()));
    let (general, traces) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
    let paths = |flags: &[(&str, &str)], variables: &[(&str, &str)]| {
        let mut node = serve(&dir, flags, variables);
        make_span(&node);
        node.shut_down();
        collector.take().into_iter().map(|export| export.path).next()
    };
    let all = ("--trace-share", "1");
    assert_eq!(
        paths(&[], &[(general, &base), ("OTEL_TRACES_SAMPLER", "always_on")]).unwrap(),
        "/base/v1/traces"
    );
    assert_eq!(paths(&[all], &[(general, &base), (traces, &root)]).unwrap(), "/");
    assert_eq!(paths(&[all, ("--otlp", &root)], &[(traces, &base)]).unwrap(), "/v1/traces");
    for off in
        [("OTEL_TRACES_EXPORTER", "none"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"), (traces, "ftp://x")]
    {
        assert_eq!(paths(&[all], &[(general, &base), off]), None);
    }
}
