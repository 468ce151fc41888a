//! Turns the AWS environment variables and the selected profile into the settings of a bucket.
//!
//! Unsupported authentication methods are rejected. Ignoring them would silently use the machine's role
//! instead.

use std::{env, fs};

use object_store::aws::AmazonS3Builder;
use object_store::{Certificate, ClientOptions};
use url::Url;

use super::aws_profile::{Profile, Values};
use super::client::CountingClient;

const KEYS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// The variables that set the S3 endpoint, highest precedence first.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const METADATA_ENDPOINTS: [&str; 2] = ["AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT"];
const ENDPOINT_VARIANTS: [&str; 2] = ["AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT"];
const UNSUPPORTED_LOGINS: [&str; 5] =
    ["role_arn", "sso_session", "sso_start_url", "login_session", "credential_process"];

/// Returns this process's `AWS_*` and `HOME` variables. Empty variables count as unset.
pub(super) fn environment() -> Values {
    let texts = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.filter(|(name, value)| (name.starts_with("AWS_") || name == "HOME") && !value.is_empty()).collect()
}

/// Reads the shared files and validates the settings. Returns them with a client for the server. No request is sent.
pub(super) fn builder(variables: Values) -> Result<(AmazonS3Builder, CountingClient), String> {
    let mut settings = Settings(variables);
    let has_credentials =
        settings.has_keys() || settings.has_web_identity() || settings.is_on("AWS_SKIP_SIGNATURE");
    let profile = Profile::read(&settings.0, !has_credentials)?;
    settings.add_defaults(&profile);
    if !has_credentials {
        settings.add_credentials(&profile)?;
    }
    settings.check_credentials()?;
    settings.resolve_endpoints()?;
    settings.check_header_values()?;
    let (options, client) = settings.clients()?;
    let builder = settings.0.into_iter().fold(
        AmazonS3Builder::new().with_client_options(options),
        |builder, (name, value)| match name.to_ascii_lowercase().parse() {
            Ok(key) => builder.with_config(key, value),
            Err(_) => builder,
        },
    );
    Ok((builder, client))
}

/// All settings, including those from the profile, keyed by environment variable name.
struct Settings(Values);

impl Settings {
    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn is_on(&self, name: &str) -> bool {
        let is_true =
            |value: &String| ["true", "1", "on", "yes", "y"].contains(&&*value.trim().to_lowercase());
        self.0.get(name).is_some_and(is_true)
    }

    fn has_keys(&self) -> bool {
        self.has(KEYS[0]) || self.has(KEYS[1])
    }

    fn has_web_identity(&self) -> bool {
        self.has("AWS_WEB_IDENTITY_TOKEN_FILE")
    }

    fn set(&mut self, name: &str, value: Option<&String>) {
        match value {
            Some(value) => self.0.insert(name.to_owned(), value.clone()),
            None => self.0.remove(name),
        };
    }

    fn add_defaults(&mut self, profile: &Profile) {
        for (names, key) in [
            (&["AWS_REGION", "AWS_DEFAULT_REGION"][..], "region"),
            (&["AWS_CA_BUNDLE"], "ca_bundle"),
            (&ENDPOINTS, "s3.endpoint_url"),
            (&ENDPOINTS, "endpoint_url"),
            (&["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"], "ignore_configured_endpoint_urls"),
            (&ENDPOINT_VARIANTS[..1], "use_fips_endpoint"),
            (&ENDPOINT_VARIANTS[1..], "use_dualstack_endpoint"),
            (&METADATA_ENDPOINTS, "ec2_metadata_service_endpoint"),
        ] {
            if !names.iter().any(|name| self.has(name)) {
                self.set(names[0], profile.settings.get(key));
            }
        }
    }

    fn add_credentials(&mut self, Profile { name, settings }: &Profile) -> Result<(), String> {
        if settings.contains_key("web_identity_token_file") {
            for key in ["web_identity_token_file", "role_arn", "role_session_name"] {
                self.set(&format!("AWS_{}", key.to_uppercase()), settings.get(key));
            }
            return Ok(());
        }
        let keys = KEYS.map(|key| settings.get(&key.to_lowercase()));
        // Keys take precedence over a login, except over a role that they are meant to assume.
        let applies = |key: &&str| settings.contains_key(*key) && (*key == "role_arn" || keys[0].is_none());
        if let Some(login) = UNSUPPORTED_LOGINS.into_iter().find(applies) {
            return Err(format!(
                "the AWS profile {name:?} uses {login}, which is not supported: choose a profile with an access key, \
                 or set the variables that `aws configure export-credentials --format env` prints"
            ));
        }
        if keys[0].is_some() != keys[1].is_some() {
            return Err(format!(
                "the AWS profile {name:?} needs both aws_access_key_id and aws_secret_access_key"
            ));
        }
        KEYS.into_iter().zip(keys).for_each(|(name, value)| self.set(name, value));
        Ok(())
    }

    /// Rejects incomplete credentials, which `object_store` would skip in favour of the instance metadata
    /// service.
    fn check_credentials(&self) -> Result<(), String> {
        let needs = |name: &str, other: &str| {
            if self.has(other) { Ok(()) } else { Err(format!("{name} is set: set {other} too")) }
        };
        match () {
            () if self.has_keys() => needs(KEYS[0], KEYS[1]).and(needs(KEYS[1], KEYS[0])),
            () if self.is_on("AWS_SKIP_SIGNATURE") => Ok(()),
            () if self.has_web_identity() => needs("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
            () if self.has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") => Ok(()),
            () if self.has("AWS_CONTAINER_CREDENTIALS_FULL_URI") => {
                needs("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
            }
            () if self.is_on("AWS_EC2_METADATA_DISABLED") => Err("there are no credentials, and \
                AWS_EC2_METADATA_DISABLED is set: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .into()),
            () => Ok(()),
        }
    }

    fn resolve_endpoints(&mut self) -> Result<(), String> {
        if self.is_on("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") {
            ENDPOINTS[..2].iter().for_each(|name| self.set(name, None));
        }
        self.choose_url(&METADATA_ENDPOINTS)?;
        self.choose_url(&["AWS_ENDPOINT_URL_STS"])?;
        match self.choose_url(&ENDPOINTS)? {
            // As with AWS's own tools, an `http://` endpoint is enough to allow plain HTTP.
            Some(url) if url.scheme() == "http" => {
                _ = self.0.entry("AWS_ALLOW_HTTP".into()).or_insert("true".into());
            }
            Some(_) => {}
            None => self.check_aws_host()?,
        }
        Ok(())
    }

    /// Validates the first URL that is set among `names` and stores it under `names[0]`. `object_store` would
    /// panic on a malformed URL.
    fn choose_url(&mut self, names: &[&str]) -> Result<Option<Url>, String> {
        let given: Vec<_> = names.iter().filter_map(|name| self.0.remove_entry(*name)).collect();
        let Some((name, text)) = given.first() else { return Ok(None) };
        let is_plain = ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme))
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/[]%".contains(c));
        let url = Url::parse(text).ok().filter(|_| is_plain);
        let url = url.ok_or_else(|| {
            format!("write {name}, or the profile's endpoint, as https://host:port with nothing after it")
        })?;
        self.0.insert(names[0].to_owned(), text.trim_end_matches('/').to_owned());
        Ok(Some(url))
    }

    /// Checks the settings for the case that no endpoint is set, where the host name is derived from the
    /// region alone.
    fn check_aws_host(&self) -> Result<(), String> {
        if let Some(variant) = ENDPOINT_VARIANTS.into_iter().find(|name| self.is_on(name)) {
            return Err(format!(
                "{variant} is not supported, also in a profile: name the host in AWS_ENDPOINT_URL_S3"
            ));
        }
        match self.0.get("AWS_REGION").or_else(|| self.0.get("AWS_DEFAULT_REGION")) {
            Some(region) if !region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => Err(format!(
                "{region:?} is not a region: write AWS_REGION, or the profile's region, like eu-west-1"
            )),
            _ => Ok(()),
        }
    }

    /// Rejects invalid header values, on which `object_store` would panic. A mounted secret often ends with a
    /// line break.
    fn check_header_values(&self) -> Result<(), String> {
        let is_malformed =
            |name: &&str| self.0.get(*name).is_some_and(|text| !text.bytes().all(|b| b.is_ascii_graphic()));
        match [KEYS[0], KEYS[2], "AWS_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"]
            .into_iter()
            .find(is_malformed)
        {
            Some(name) => {
                Err(format!("remove spaces and line breaks from {name}, or from that setting of the profile"))
            }
            None => Ok(()),
        }
    }

    /// Returns the options of the client that fetches credentials, and the client that talks to the S3 server.
    fn clients(&self) -> Result<(ClientOptions, CountingClient), String> {
        if self.has("AWS_PROXY_URL") {
            return Err("AWS_PROXY_URL is not supported: set HTTPS_PROXY instead".into());
        }
        if self.is_on("AWS_ALLOW_INVALID_CERTIFICATES") {
            return Err("AWS_ALLOW_INVALID_CERTIFICATES is not supported: set AWS_CA_BUNDLE instead".into());
        }
        let client = |authorities| {
            CountingClient::new(authorities, self.is_on("AWS_ALLOW_HTTP")).map_err(|error| {
                format!("cannot create an HTTP client: {error}; check the system's certificates")
            })
        };
        let Some(path) = self.0.get("AWS_CA_BUNDLE") else {
            return Ok((ClientOptions::new(), client(Vec::new())?));
        };
        let unusable = |problem: &dyn std::fmt::Display| {
            format!(
                "cannot use {path}: {problem}; name a PEM file in AWS_CA_BUNDLE or the profile's ca_bundle"
            )
        };
        let pem = fs::read(path).map_err(|error| unusable(&error))?;
        let roots = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(&error))?;
        if roots.is_empty() {
            return Err(unusable(&"it has no certificate"));
        }
        let authorities = reqwest::Certificate::from_pem_bundle(&pem).map_err(|error| unusable(&error))?;
        let options = roots.into_iter().fold(ClientOptions::new(), ClientOptions::with_root_certificate);
        Ok((options, client(authorities)?))
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    /// Builds the settings without sending any request.
    fn settings(variables: &str) -> Result<AmazonS3Builder, String> {
        let home = tempfile::tempdir().unwrap();
        let config = "[default]\nendpoint_url = http://127.0.0.1:1 # all services\n\
            [profile own]\nservices = local\nendpoint_url = http://127.0.0.1:1\n\
            [services local]\nsts =\n  endpoint_url = http://127.0.0.1:3\ns3 =\n  endpoint_url = http://127.0.0.1:2\n\
            [profile pod]\nrole_arn = role\nweb_identity_token_file = token";
        fs::write(home.path().join("config"), config).unwrap();
        let variables = format!("HOME={} AWS_CONFIG_FILE=~/config {variables}", home.path().display());
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        builder(pairs.map(|(name, value)| (name.into(), value.into())).collect()).map(|(builder, _)| builder)
    }

    #[test]
    fn variables_take_precedence_over_the_profile() {
        use AmazonS3ConfigKey::{MetadataEndpoint, RoleArn, S3Endpoint};
        for (variables, key, expected) in [
            ("", S3Endpoint, Some("http://127.0.0.1:1")),
            ("AWS_PROFILE=own", S3Endpoint, Some("http://127.0.0.1:2")),
            ("AWS_PROFILE=own AWS_ENDPOINT=http://127.0.0.1:4", S3Endpoint, Some("http://127.0.0.1:4")),
            ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", S3Endpoint, None),
            (
                "AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:5/",
                MetadataEndpoint,
                Some("http://127.0.0.1:5"),
            ),
            ("AWS_PROFILE=pod", RoleArn, Some("role")),
        ] {
            assert_eq!(
                settings(variables).unwrap().get_config_value(&key).as_deref(),
                expected,
                "{variables}"
            );
        }
    }

    #[test]
    fn malformed_values_are_refused_without_showing_secrets() {
        for (variables, named) in [
            ("AWS_ENDPOINT=localhost:9000", "AWS_ENDPOINT"),
            ("AWS_ENDPOINT_URL=http://me:hush@localhost", "AWS_ENDPOINT_URL"),
            ("AWS_METADATA_ENDPOINT=localhost", "AWS_METADATA_ENDPOINT"),
            ("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_SESSION_TOKEN=hush\n", "AWS_SESSION_TOKEN"),
            ("AWS_SECRET_ACCESS_KEY=hush", "set AWS_ACCESS_KEY_ID"),
            ("AWS_PROFILE=pod AWS_REGION=\"eu-west-1\"", "not a region"),
            ("AWS_PROFILE=pod AWS_USE_FIPS_ENDPOINT=true", "AWS_USE_FIPS_ENDPOINT"),
        ] {
            let error = settings(variables).unwrap_err();
            assert!(error.contains(named) && !error.contains("hush"), "{variables}: {error}");
        }
    }
}
