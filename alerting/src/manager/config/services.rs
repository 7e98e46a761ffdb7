//! Receivers for programs: webhooks, incident management, tickets and queues.

use std::collections::BTreeMap;

use serde_json::Value;
use yaml::setting::Context;
use yaml::{Kind, Node, YamlError};

use super::http::HttpConfig;
use super::setting::{DurationMs, GoDuration, Secret, Setting, no_validation, one_of, settings, template};
use super::url::{TemplateUrl, Url};

settings! {
    /// `webhook_configs`.
    Webhook, "webhook_configs", |webhook: &Webhook| {
        if webhook.url.0.is_empty() && webhook.url_file.is_empty() {
            return Err("one of url or url_file must be configured".to_owned());
        }
        one_of("url", !webhook.url.0.is_empty(), &webhook.url_file)
    }, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        url: TemplateUrl = TemplateUrl::default(),
        max_alerts: usize = 0,
    } newer {
        url_file: String = String::new(),
        timeout: GoDuration = GoDuration(0),
        payload: Option<Value> = None,
    }
}

settings! {
    /// `incidentio_configs`.
    IncidentIo, "incidentio_configs", check_incidentio, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        url: Option<Url> = None,
        url_file: String = String::new(),
        alert_source_token: Secret = Secret::default(),
        alert_source_token_file: String = String::new(),
        max_alerts: usize = 0,
        timeout: GoDuration = GoDuration(0),
    } newer {
    }
}

pub const NO_INCIDENTIO_TOKEN: &str =
    "at least one of alert_source_token, alert_source_token_file or http_config.authorization must be configured";

fn check_incidentio(incidentio: &IncidentIo) -> Result<(), String> {
    if incidentio.url.is_none() && incidentio.url_file.is_empty() {
        return Err("one of url or url_file must be configured".to_owned());
    }
    one_of("url", incidentio.url.is_some(), &incidentio.url_file)?;
    one_of("alert_source_token", !incidentio.alert_source_token.is_empty(), &incidentio.alert_source_token_file)?;
    let token = !incidentio.alert_source_token.is_empty() || !incidentio.alert_source_token_file.is_empty();
    let Some(http) = &incidentio.http_config else { return Ok(()) };
    if http.authorization.is_some() && token {
        return Err("cannot specify alert_source_token or alert_source_token_file when using http_config.authorization".to_owned());
    }
    if http.authorization.is_none() && !token {
        return Err(NO_INCIDENTIO_TOKEN.to_owned());
    }
    Ok(())
}

settings! {
    /// `pagerduty_configs`. A `service_key` means version 1 of the Events API.
    PagerDuty, "pagerduty_configs", check_pagerduty, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        service_key: Secret = Secret::default(),
        service_key_file: String = String::new(),
        routing_key: Secret = Secret::default(),
        routing_key_file: String = String::new(),
        url: Option<Url> = None,
        client: String = template("pagerduty.default.client"),
        client_url: String = template("pagerduty.default.clientURL"),
        description: String = template("pagerduty.default.description"),
        details: BTreeMap<String, Value> = BTreeMap::new(),
        images: Vec<PagerDutyImage> = Vec::new(),
        links: Vec<PagerDutyLink> = Vec::new(),
        source: String = String::new(),
        severity: String = String::new(),
        class: String = String::new(),
        component: String = String::new(),
        group: String = String::new(),
    } newer {
        timeout: GoDuration = GoDuration(0),
    }
}

fn check_pagerduty(pagerduty: &PagerDuty) -> Result<(), String> {
    let keys = [
        ("routing_key", &pagerduty.routing_key, &pagerduty.routing_key_file),
        ("service_key", &pagerduty.service_key, &pagerduty.service_key_file),
    ];
    if keys.iter().all(|(_, key, file)| key.is_empty() && file.is_empty()) {
        return Err("missing service or routing key in PagerDuty config".to_owned());
    }
    keys.iter().try_for_each(|(name, key, file)| one_of(name, !key.is_empty(), file))
}

/// The default custom details.
pub const PAGERDUTY_DETAILS: [(&str, &str); 4] = [
    ("firing", "{{ .Alerts.Firing | toJson }}"),
    ("num_firing", "{{ .Alerts.Firing | len }}"),
    ("num_resolved", "{{ .Alerts.Resolved | len }}"),
    ("resolved", "{{ .Alerts.Resolved | toJson }}"),
];

settings! {
    /// One of the `images` of an event.
    PagerDutyImage, "images", no_validation, {
        src: String = String::new(),
        alt: String = String::new(),
        href: String = String::new(),
    } newer {
    }
}

settings! {
    /// One of the `links` of an event.
    PagerDutyLink, "links", no_validation, {
        href: String = String::new(),
        text: String = String::new(),
    } newer {
    }
}

settings! {
    /// `opsgenie_configs`.
    OpsGenie, "opsgenie_configs", |opsgenie: &OpsGenie| one_of("api_key", !opsgenie.api_key.is_empty(), &opsgenie.api_key_file), {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_key: Secret = Secret::default(),
        api_key_file: String = String::new(),
        api_url: Option<Url> = None,
        message: String = template("opsgenie.default.message"),
        description: String = template("opsgenie.default.description"),
        source: String = template("opsgenie.default.source"),
        details: BTreeMap<String, String> = BTreeMap::new(),
        entity: String = String::new(),
        responders: Vec<Responder> = Vec::new(),
        actions: String = String::new(),
        tags: String = String::new(),
        note: String = String::new(),
        priority: String = String::new(),
        update_alerts: bool = false,
    } newer {
    }
}

settings! {
    /// One of the `responders` of Opsgenie.
    Responder, "responders", |responder: &Responder| {
        if responder.id.is_empty() && responder.name.is_empty() && responder.username.is_empty() {
            return Err("opsGenieConfig responder has to have at least one of id, username or name specified".to_owned());
        }
        let known = ["team", "teams", "user", "escalation", "schedule"];
        if !responder.kind.contains("{{") && !known.contains(&responder.kind.to_lowercase().as_str()) {
            return Err(format!("opsGenieConfig responder type {:?} does not match valid options {}", responder.kind, known.join(", ")));
        }
        Ok(())
    }, {
        id: String = String::new(),
        name: String = String::new(),
        username: String = String::new(),
        kind as "type": String = String::new(),
    } newer {
    }
}

settings! {
    /// `victorops_configs`, now Splunk On-Call.
    VictorOps, "victorops_configs", check_victorops, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_key: Secret = Secret::default(),
        api_key_file: String = String::new(),
        api_url: Option<Url> = None,
        routing_key: String = String::new(),
        message_type: String = "CRITICAL".to_owned(),
        state_message: String = template("victorops.default.state_message"),
        entity_display_name: String = template("victorops.default.entity_display_name"),
        monitoring_tool: String = template("victorops.default.monitoring_tool"),
        custom_fields: BTreeMap<String, String> = BTreeMap::new(),
    } newer {
    }
}

fn check_victorops(victorops: &VictorOps) -> Result<(), String> {
    if victorops.routing_key.is_empty() {
        return Err("missing Routing key in VictorOps config".to_owned());
    }
    one_of("api_key", !victorops.api_key.is_empty(), &victorops.api_key_file)?;
    let reserved = ["routing_key", "message_type", "state_message", "entity_display_name", "monitoring_tool", "entity_id", "entity_state"];
    match reserved.iter().find(|name| victorops.custom_fields.contains_key(**name)) {
        Some(name) => {
            Err(format!("victorOps config contains custom field {name} which cannot be used as it conflicts with the fixed/static fields"))
        }
        None => Ok(()),
    }
}

settings! {
    /// `sns_configs`.
    Sns, "sns_configs", |sns: &Sns| {
        let targets = [&sns.topic_arn, &sns.target_arn, &sns.phone_number].iter().filter(|target| !target.is_empty()).count();
        // Like Alertmanager, this also accepts all three together.
        if targets % 2 == 1 {
            return Ok(());
        }
        Err("must provide either a Target ARN, Topic ARN, or Phone Number for SNS config".to_owned())
    }, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_url: String = String::new(),
        sigv4: SigV4 = SigV4::default(),
        topic_arn: String = String::new(),
        phone_number: String = String::new(),
        target_arn: String = String::new(),
        subject: String = template("sns.default.subject"),
        message: String = template("sns.default.message"),
        attributes: BTreeMap<String, String> = BTreeMap::new(),
    } newer {
        use_aws_http_client: bool = false,
    }
}

settings! {
    /// `sigv4`: the credentials that sign requests to AWS.
    SigV4, "sigv4", |sigv4: &SigV4| {
        if sigv4.access_key.is_empty() != sigv4.secret_key.is_empty() {
            return Err("must provide a AWS SigV4 Access key and Secret Key if credentials are specified in the SigV4 config".to_owned());
        }
        Ok(())
    }, {
        region: String = String::new(),
        access_key: String = String::new(),
        secret_key: Secret = Secret::default(),
        profile: String = String::new(),
        role_arn: String = String::new(),
    } newer {
        external_id: String = String::new(),
        use_fips_sts_endpoint: bool = false,
        service_name: String = String::new(),
    }
}

settings! {
    /// `jira_configs`.
    Jira, "jira_configs", |jira: &Jira| {
        let missing = [("project", &jira.project), ("issue_type", &jira.issue_type)].into_iter().find(|(_, text)| text.is_empty());
        if let Some((name, _)) = missing {
            return Err(format!("missing {name} in jira_config"));
        }
        if !["auto", "cloud", "datacenter"].contains(&jira.api_type.as_str()) {
            return Err("unknown api_type on jira_config, must be auto, cloud or datacenter".to_owned());
        }
        Ok(())
    }, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_url: Option<Url> = None,
        api_type: String = "auto".to_owned(),
        project: String = String::new(),
        summary: JiraText = JiraText { template: template("jira.default.summary"), enable_update: true },
        description: JiraText = JiraText { template: template("jira.default.description"), enable_update: true },
        labels: Vec<String> = Vec::new(),
        priority: String = template("jira.default.priority"),
        issue_type: String = String::new(),
        reopen_transition: String = String::new(),
        resolve_transition: String = String::new(),
        wont_fix_resolution: String = String::new(),
        reopen_duration: DurationMs = DurationMs(0),
        fields: BTreeMap<String, Value> = BTreeMap::new(),
    } newer {
    }
}

/// A template, and whether it is also applied to existing issues. In the file it is a string or a map of both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JiraText {
    pub template: String,
    pub enable_update: bool,
}

settings! {
    /// The long form of a [`JiraText`].
    LongJiraText, "jira_config", no_validation, {
        template: String = String::new(),
        enable_update: bool = true,
    } newer {
    }
}

impl Setting for JiraText {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        if let Kind::Scalar { text, .. } = &node.kind {
            return Ok(JiraText { template: text.as_ref().to_owned(), enable_update: true });
        }
        LongJiraText::read(node, context).map(|LongJiraText { template, enable_update }| JiraText { template, enable_update })
    }

    fn print(&self) -> Option<serde_yaml_ng::Value> {
        LongJiraText { template: self.template.clone(), enable_update: self.enable_update }.print()
    }
}
