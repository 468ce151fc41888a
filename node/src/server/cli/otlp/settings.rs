//! The exporter's settings: `--otlp` and `--trace-share`, and then the standard `OTEL_*` variables.
//!
//! The variables are often set for other programs too, so an unusable one causes a warning and never stops
//! the node. Warnings never quote the value of an endpoint or a header.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::blocking::Client;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use url::Url;

use super::collector::{Collector, redirects};
use crate::cli::admin_client::address::Address;
use crate::cli::admin_client::http;
use crate::cli::admin_client::tls::{self, Tls};
use crate::cli::args::RunArgs;
use crate::cli::output::complain;
use crate::cli::{Failure, client_tls};

const DEFAULT_PORT: u16 = 4318;
const DEFAULT_SHARE: f64 = 0.001;
const DEFAULT_TIMEOUT_MS: u32 = 10_000;
/// How long an unused connection is kept.
const IDLE_LIMIT: Duration = Duration::from_secs(90);
const TRACES_PATH: &str = "v1/traces";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Headers that describe the body, which only the exporter may set.
const RESERVED_HEADERS: [&str; 4] =
    ["content-type", "content-length", "content-encoding", "transfer-encoding"];

pub(super) struct Settings {
    pub(super) collector: Collector,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) share: f64,
}

impl Settings {
    /// Returns `None` if no traces are to be sent.
    pub(super) fn read(args: &RunArgs, node: &str) -> Result<Option<Self>, Failure> {
        let url = match (&args.otlp, Variable::of_exporter("ENDPOINT")) {
            (Some(flag), _) => Some(url_of_flag(flag)?),
            (None, Some(endpoint)) => url_of_variable(&endpoint),
            (None, None) if args.trace_share.is_none() => None,
            (None, None) => {
                return Err(Failure::usage(
                    "no destination for traces: set --otlp http://127.0.0.1:4318, or \
                     OTEL_EXPORTER_OTLP_ENDPOINT",
                ));
            }
        };
        let Some(url) = url else { return Ok(None) };
        if is_disabled() {
            return Ok(None);
        }
        report_unsupported();
        Ok(Some(Self {
            collector: Collector { client: client(&url)?, headers: headers(), url },
            resource: resource(node),
            share: args.trace_share.or_else(sampler_share).unwrap_or(DEFAULT_SHARE),
        }))
    }
}

/// An environment variable that is set and not empty.
struct Variable {
    name: String,
    value: String,
}

impl Variable {
    fn named(name: &str) -> Option<Self> {
        let value = std::env::var_os(name)?.to_string_lossy().trim().to_owned();
        (!value.is_empty()).then(|| Self { name: name.to_owned(), value })
    }

    /// Reads an exporter option. The trace-specific variable takes precedence over the one for all signals.
    fn of_exporter(option: &str) -> Option<Self> {
        Self::named(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .or_else(|| Self::named(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }

    fn is(&self, value: &str) -> bool {
        self.value.eq_ignore_ascii_case(value)
    }

    fn ignore(&self, why: &str) {
        complain(&format!("ignoring {}: {why}", self.name));
    }

    /// Parses `key=value,key=value` with percent-encoded values, and skips the entries that `parse` refuses.
    fn pairs<T>(&self, parse: impl Fn(&str, &[u8]) -> Option<T>) -> Vec<T> {
        let entries = (1..).zip(self.value.split(',')).filter(|(_, entry)| !entry.trim().is_empty());
        let pair = |(number, entry): (usize, &str)| {
            let parts = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
            let pair = parts.and_then(|(key, value)| {
                parse(key.trim(), &percent_decode_str(value.trim()).collect::<Vec<_>>())
            });
            if pair.is_none() {
                complain(&format!("ignoring entry {number} of {}: it is not a usable key=value", self.name));
            }
            pair
        };
        entries.filter_map(pair).collect()
    }
}

fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.or_else(|| Url::parse(&Address::parse(text, DEFAULT_PORT)?.url()).ok())
}

fn url_of_flag(text: &str) -> Result<Url, Failure> {
    let mut url = parse_url(text).filter(|_| text != "off").ok_or_else(|| {
        Failure::usage("--otlp takes the address of a collector, such as http://127.0.0.1:4318")
    })?;
    if url.path() == "/" {
        url.set_path(TRACES_PATH);
    }
    Ok(url)
}

/// Returns `None` if the endpoint is unusable or not meant for this exporter.
fn url_of_variable(endpoint: &Variable) -> Option<Url> {
    if let Some(exporters) = Variable::named("OTEL_TRACES_EXPORTER")
        && !exporters.value.split(',').any(|exporter| exporter.trim().eq_ignore_ascii_case("otlp"))
    {
        endpoint.ignore("OTEL_TRACES_EXPORTER does not list otlp, so no traces are sent");
        return None;
    }
    if let Some(Variable { name, .. }) =
        Variable::of_exporter("PROTOCOL").filter(|protocol| protocol.is("grpc"))
    {
        endpoint.ignore(&format!(
            "{name} is grpc, which is not supported; to send traces, give the collector's HTTP port (usually 4318) with --otlp"
        ));
        return None;
    }
    let Some(mut url) = parse_url(&endpoint.value) else {
        endpoint.ignore("it is not an address such as http://127.0.0.1:4318, so no traces are sent");
        return None;
    };
    if !endpoint.name.contains("TRACES") {
        url.set_path(&format!("{}/{TRACES_PATH}", url.path().trim_end_matches('/')));
    }
    Some(url)
}

fn is_disabled() -> bool {
    let Some(disabled) = Variable::named("OTEL_SDK_DISABLED") else { return false };
    if disabled.is("true") {
        complain("no traces are sent, because OTEL_SDK_DISABLED is true");
    } else if !disabled.is("false") {
        disabled.ignore("it is neither true nor false");
    }
    disabled.is("true")
}

fn report_unsupported() {
    for (option, supported) in [("PROTOCOL", "http/json"), ("COMPRESSION", "none")] {
        if let Some(variable) = Variable::of_exporter(option).filter(|variable| !variable.is(supported)) {
            variable.ignore(&format!(
                "{:?} is not supported; spans are sent as uncompressed http/json",
                variable.value
            ));
        }
    }
}

fn headers() -> HeaderMap {
    let header = |name: &str, value: &[u8]| {
        let name =
            HeaderName::try_from(name).ok().filter(|name| !RESERVED_HEADERS.contains(&name.as_str()))?;
        Some((name, HeaderValue::from_bytes(value).ok()?))
    };
    Variable::of_exporter("HEADERS").iter().flat_map(|headers| headers.pairs(header)).collect()
}

fn resource(node: &str) -> BTreeMap<String, String> {
    let defaults = [("service.name", "rumour"), ("service.instance.id", node), ("service.version", VERSION)];
    let mut resource = BTreeMap::from(defaults.map(|(key, value)| (key.to_owned(), value.to_owned())));
    if let Some(attributes) = Variable::named("OTEL_RESOURCE_ATTRIBUTES") {
        resource.extend(
            attributes.pairs(|key, value| Some((key.to_owned(), str::from_utf8(value).ok()?.to_owned()))),
        );
    }
    resource.extend(Variable::named("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name.value)));
    resource
}

fn sampler_share() -> Option<f64> {
    let sampler = Variable::named("OTEL_TRACES_SAMPLER")?;
    // Child spans always follow their parent's sampling decision, so the `parentbased_` samplers equal the
    // plain ones here.
    let share = match sampler.value.to_lowercase().trim_start_matches("parentbased_") {
        "always_on" => Some(1.0),
        "always_off" => Some(0.0),
        "traceidratio" => Variable::named("OTEL_TRACES_SAMPLER_ARG")
            .map_or(Some(1.0), |ratio| ratio.value.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio))),
        _ => None,
    };
    if share.is_none() {
        sampler.ignore(
            "give always_on, always_off, or traceidratio with an OTEL_TRACES_SAMPLER_ARG from 0 to 1",
        );
    }
    share
}

fn client(url: &Url) -> Result<Client, Failure> {
    let timeout_ms = Variable::of_exporter("TIMEOUT").and_then(|timeout| {
        timeout.value.parse().inspect_err(|_| timeout.ignore("it is not a number of milliseconds")).ok()
    });
    // The specification defines 0 as no limit.
    let timeout = Some(Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS).into()));
    let file = |option| Variable::of_exporter(option).filter(|_| url.scheme() == "https");
    let verifier = file("CERTIFICATE").and_then(|roots| {
        tls::read_authorities(Path::new(&roots.value)).map_err(|error| roots.ignore(&error.into_text())).ok()
    });
    let identity = match (file("CLIENT_CERTIFICATE"), file("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => {
            client_tls::read_identity(Path::new(&certificate.value), Path::new(&key.value))
                .map_err(|error| {
                    complain(&format!(
                        "ignoring {} and {}: {}",
                        certificate.name,
                        key.name,
                        error.into_text()
                    ));
                })
                .ok()
        }
        (Some(half), None) | (None, Some(half)) => {
            half.ignore("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY");
            None
        }
        (None, None) => None,
    };
    http::builder(url, http::tls_config(&Tls { verifier, identity })?)
        .user_agent(format!("rumour/{VERSION} OTLP-Exporter-Rust"))
        .timeout(timeout.filter(|timeout| !timeout.is_zero()))
        .pool_idle_timeout(IDLE_LIMIT)
        .redirect(redirects())
        .referer(false)
        .build()
        .map_err(Failure::failed)
}
