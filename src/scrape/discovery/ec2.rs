//! `ec2_sd_configs`: Amazon EC2 instances. Credentials come from the configuration, the environment, the shared credentials file, or the
//! instance's role, in this order.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use alerting::manager::receivers::{exchange, sigv4};
use hyper::Method;
use hyper::header::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use scraping::discovery::ec2;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::prometheus_config::service_discovery::Ec2Sd;
use scraping::prometheus_config::{HttpConfig, Setting};
use serde_json::Value;

use super::packed::{Block, pack};
use super::results::DiscoveryResults;
use super::turns::{AnswerReader, in_turn};
use crate::clock;
use crate::web_client::WebClient;
use crate::web_client::answer::read_whole;
use crate::web_client::request::{Request, header_map, header_value};

/// The instance metadata service.
const INSTANCE: &str = "http://169.254.169.254/latest";
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const PAGES_MAX: usize = 1000;
const PARAMETER: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

type Parameters = BTreeMap<String, String>;

pub async fn discover(config: &Ec2Sd, client: &WebClient, results: &DiscoveryResults) -> Result<Vec<Block>, String> {
    let region = region(config).await?;
    let keys = keys(config, client, &region, results.budget).await?;
    let (endpoint, mut budget) = (&config.endpoint.0, results.budget);
    let mut service = Service { client, region: &region, keys, endpoint, budget, reader: AnswerReader::new("ec2") };
    let zones = service.ask("ec2", "2016-11-15", "DescribeAvailabilityZones", Parameters::new()).await;
    // Zones only add a label, and some accounts may not list them.
    let zones = in_turn("ec2", || zones.ok().and_then(|body| ec2::zone_ids(&body).ok()).unwrap_or_else(|| known_zones(results))).await;
    let (mut parameters, mut blocks) = (filters(config), Vec::new());
    for _ in 0..PAGES_MAX {
        let body = service.ask("ec2", "2016-11-15", "DescribeInstances", parameters.clone()).await?;
        let read = || {
            let page = ec2::page(&region, config.port, &zones, &body, &mut budget).map_err(|error| error.to_string())?;
            blocks.extend(pack([ec2::group(&region, page.targets)]));
            Ok::<_, String>(page.next_token)
        };
        match in_turn("ec2", read).await? {
            Some(token) => drop(parameters.insert("NextToken".to_owned(), token)),
            None => return Ok(blocks),
        }
    }
    Err(format!("EC2 answers with more than {PAGES_MAX} pages; name filters"))
}

/// The zone ids from the last result. Without its zone id label, a target would start new series.
fn known_zones(results: &DiscoveryResults) -> HashMap<String, String> {
    let (groups, mut zones) = (results.groups().unwrap_or_default(), HashMap::new());
    for (_, target) in groups.targets() {
        zones.insert(target.get("__meta_ec2_availability_zone").to_owned(), target.get("__meta_ec2_availability_zone_id").to_owned());
    }
    zones
}

fn filters(config: &Ec2Sd) -> Parameters {
    let mut parameters = Parameters::new();
    for (filter, place) in config.filters.iter().zip(1..) {
        parameters.insert(format!("Filter.{place}.Name"), filter.name.clone());
        for (value, number) in filter.values.iter().zip(1..) {
            parameters.insert(format!("Filter.{place}.Value.{number}"), value.clone());
        }
    }
    parameters
}

struct Service<'a> {
    client: &'a WebClient,
    region: &'a str,
    keys: sigv4::Credentials,
    /// Empty: the default endpoint.
    endpoint: &'a str,
    budget: DiscoveryBudget,
    reader: AnswerReader,
}

impl Service<'_> {
    async fn ask(&mut self, service: &str, version: &str, action: &str, mut parameters: Parameters) -> Result<String, String> {
        parameters.insert("Action".to_owned(), action.to_owned());
        parameters.insert("Version".to_owned(), version.to_owned());
        let escaped = |text: &str| utf8_percent_encode(text, PARAMETER).to_string();
        let pairs: Vec<String> = parameters.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value))).collect();
        let query = pairs.join("&");
        let domain = if self.region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let base = match self.endpoint.trim_end_matches('/') {
            "" => format!("https://{service}.{}.{domain}", self.region),
            configured if configured.contains("://") => configured.to_owned(),
            configured => format!("https://{configured}"),
        };
        let signed =
            sigv4::sign(exchange::Request::new("GET", format!("{base}/?{query}")), service, self.region, &self.keys, clock::now_ms());
        let proof = signed.headers.iter().filter(|(name, _)| name != "User-Agent").map(|(name, value)| (name, value));
        let response = self.client.get(&signed.url, None, header_map(proof)?).await?;
        let status = response.status().as_u16();
        let body = self.reader.read(response, self.budget.answer_bytes_max()).await?;
        let check = || {
            let body = String::from_utf8_lossy(&body).into_owned();
            self.budget.check_xml(&body).map_err(|error| format!("{action}: {error}"))?;
            match status {
                200 => Ok(body),
                _ => Err(format!("{action}: status {status}, {:.1024}", ec2::error_message(&body).unwrap_or_default())),
            }
        };
        in_turn("ec2", check).await
    }
}

async fn region(config: &Ec2Sd) -> Result<String, String> {
    let variable = || ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(|name| std::env::var(name).ok());
    match Some(config.region.clone()).filter(|region| !region.is_empty()).or_else(variable) {
        Some(region) => Ok(region),
        None => {
            of_instance("meta-data/placement/region").await.map_err(|error| format!("set region, for this runs on no instance: {error}"))
        }
    }
}

async fn keys(config: &Ec2Sd, client: &WebClient, region: &str, budget: DiscoveryBudget) -> Result<sigv4::Credentials, String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let keys = if !config.access_key.is_empty() {
        sigv4::Credentials { access_key: config.access_key.clone(), secret_key: config.secret_key.0.clone(), session_token: None }
    } else if let (true, Some(access_key), Some(secret_key)) =
        (config.profile.is_empty(), variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY"))
    {
        sigv4::Credentials { access_key, secret_key, session_token: variable("AWS_SESSION_TOKEN") }
    } else if let Some(keys) = of_profile(&config.profile).await {
        keys
    } else if config.profile.is_empty() {
        of_role().await.map_err(|error| format!("there are no credentials: set access_key and secret_key ({error})"))?
    } else {
        return Err(format!("the profile {:?} has no keys", config.profile));
    };
    if config.role_arn.is_zero() { Ok(keys) } else { assume_role(config, client, region, keys, budget).await }
}

/// Reads credentials from the shared credentials file.
async fn of_profile(profile: &str) -> Option<sigv4::Credentials> {
    let path = std::env::var("AWS_SHARED_CREDENTIALS_FILE").ok();
    let path = path.or_else(|| Some(format!("{}/.aws/credentials", std::env::var("HOME").ok()?)))?;
    let text = tokio::fs::read_to_string(path).await.ok()?;
    keys_in(&text, if profile.is_empty() { "default" } else { profile })
}

fn keys_in(text: &str, profile: &str) -> Option<sigv4::Credentials> {
    let heading = format!("[{profile}]");
    let lines = text.lines().map(str::trim).skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('['));
    let fields: BTreeMap<&str, &str> =
        lines.filter_map(|line| line.split_once('=')).map(|(name, value)| (name.trim(), value.trim())).collect();
    Some(sigv4::Credentials {
        access_key: (*fields.get("aws_access_key_id")?).to_owned(),
        secret_key: (*fields.get("aws_secret_access_key")?).to_owned(),
        session_token: fields.get("aws_session_token").map(|token| (*token).to_owned()),
    })
}

/// Fetches the credentials of the instance's role.
async fn of_role() -> Result<sigv4::Credentials, String> {
    let role = of_instance("meta-data/iam/security-credentials/").await?;
    let answer = of_instance(&format!("meta-data/iam/security-credentials/{}", role.lines().next().unwrap_or_default())).await?;
    let answer: Value = serde_json::from_str(&answer).map_err(|error| error.to_string())?;
    let field = |name: &str| answer.get(name).and_then(Value::as_str).map(str::to_owned);
    let (access_key, secret_key) = (field("AccessKeyId"), field("SecretAccessKey"));
    let (Some(access_key), Some(secret_key)) = (access_key, secret_key) else { return Err("the instance's role has no keys".to_owned()) };
    Ok(sigv4::Credentials { access_key, secret_key, session_token: field("Token") })
}

async fn of_instance(path: &str) -> Result<String, String> {
    let asking = async {
        let client = WebClient::new(&HttpConfig::default());
        let mut request = Request::new(Method::PUT, &format!("{INSTANCE}/api/token"))?;
        request.headers.insert("x-aws-ec2-metadata-token-ttl-seconds", HeaderValue::from(60));
        let token = read_whole(client.send(request).await?, ANSWER_BYTES_MAX).await?;
        let mut headers = HeaderMap::new();
        headers.insert("x-aws-ec2-metadata-token", header_value(&String::from_utf8_lossy(&token))?);
        let body = client.get_list(&format!("{INSTANCE}/{path}"), None, headers, ANSWER_BYTES_MAX).await?;
        Ok(String::from_utf8_lossy(&body).trim().to_owned())
    };
    tokio::time::timeout(INSTANCE_TIMEOUT, asking).await.map_err(|_| "the metadata service does not answer".to_owned())?
}

/// Assumes the role `role_arn`.
async fn assume_role(
    config: &Ec2Sd,
    client: &WebClient,
    region: &str,
    keys: sigv4::Credentials,
    budget: DiscoveryBudget,
) -> Result<sigv4::Credentials, String> {
    let mut parameters =
        Parameters::from([("RoleArn".to_owned(), config.role_arn.clone()), ("RoleSessionName".to_owned(), "tern".to_owned())]);
    if !config.external_id.is_empty() {
        parameters.insert("ExternalId".to_owned(), config.external_id.clone());
    }
    let mut service = Service { client, region, keys, endpoint: "", budget, reader: AnswerReader::new("ec2") };
    let answer = service.ask("sts", "2011-06-15", "AssumeRole", parameters).await?;
    let field = |name: &str| {
        let (_, rest) = answer.split_once(&format!("<{name}>"))?;
        Some(rest.split_once("</")?.0.trim().to_owned())
    };
    let keys = (field("AccessKeyId"), field("SecretAccessKey"), field("SessionToken"));
    let (Some(access_key), Some(secret_key), session_token) = keys else { return Err("AssumeRole answered without keys".to_owned()) };
    Ok(sigv4::Credentials { access_key, secret_key, session_token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_the_keys_below_its_heading() {
        let text = "[default]\naws_access_key_id = a\naws_secret_access_key=b\n\n[other]\naws_access_key_id = c\naws_secret_access_key = d\naws_session_token = e";
        let keys = |profile| keys_in(text, profile).map(|keys| (keys.access_key, keys.secret_key, keys.session_token));
        assert_eq!(keys("default"), Some(("a".to_owned(), "b".to_owned(), None)));
        assert_eq!(keys("other"), Some(("c".to_owned(), "d".to_owned(), Some("e".to_owned()))));
        assert_eq!(keys("none"), None);
    }
}
