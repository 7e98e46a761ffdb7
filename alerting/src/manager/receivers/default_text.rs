//! The default text, which is sent when a template fails or a service rejects the rendered message.
//!
//! It is built in code, because users can redefine every template. Settings that address the message are kept, and settings for its
//! appearance are replaced. Settings with an effect at the service, such as a priority, are kept if they are valid.

use std::collections::BTreeMap;

use model::labels::LabelSet;
use model::quote::quote;
use serde_json::Value;

use crate::manager::config::chat::{Mattermost, RocketChat, Slack};
use crate::manager::config::integration::Settings;
use crate::manager::config::kinds::{Email, Pushover};
use crate::manager::config::services::{Jira, OpsGenie, PagerDuty};
use crate::manager::notification::{DEFAULT_TEXT_ALERTS_BYTES_MAX, FALLBACK_REASON, Notification, NotifiedAlert};

use super::exchange::{HttpResponse, ReceiverResponse, cut_bytes};
use super::texts::Texts;
use super::webhook::visible;

/// Size limits of the parts of the text. Together they fit the services with the lowest limits: WeChat, and SMS through SNS.
const TITLE_BYTES_MAX: usize = 120;
const FAULT_BYTES_MAX: usize = 300;
const LINE_BYTES_MAX: usize = 250;
const LINES_BYTES_MAX: usize = 800;
/// A webhook that rejects a body as too large gets this many alerts. `truncatedAlerts` counts the others.
const WEBHOOK_ALERTS: usize = 10;

/// Status codes that reject the request's content, rather than its sender or rate.
const CONTENT_STATUSES: [u16; 4] = [400, 413, 414, 422];
/// Slack's API and WeChat report errors with status 200. These substrings of Slack errors and these WeChat codes concern the message.
const SLACK_ERRORS: [&str; 6] = ["attachment", "invalid_blocks", "invalid_arguments", "too_long", "too_large", "no_text"];
const WECHAT_CODES: [i64; 3] = [40_058, 44_004, 45_002];

/// The service's error, if the last response rejects the message's content and the default text may succeed.
pub fn refused_content(notification: &Notification, answers: &[ReceiverResponse]) -> Option<String> {
    let answer = match answers.last().filter(|_| notification.text_fault.is_none())? {
        ReceiverResponse::Http(answer) => answer,
        ReceiverResponse::MailRefused(cause) => return Some(cause.clone()),
        ReceiverResponse::NoAnswer(_) | ReceiverResponse::MailTaken => return None,
    };
    let (count, bytes) = (notification.alerts.len(), notification.alerts.iter().map(|alert| alert.bytes).sum::<usize>());
    let is_too_large = answer.status == 413 && (count > WEBHOOK_ALERTS || (count > 1 && bytes > DEFAULT_TEXT_ALERTS_BYTES_MAX));
    let is_about_content = match &notification.settings {
        // A program reads these, and would not understand a body of another shape.
        Settings::Webhook(webhook) => webhook.payload.is_none() && is_too_large,
        Settings::IncidentIo(_) => is_too_large,
        // Only its second request contains the message.
        Settings::Jira(_) if answers.len() != 2 => false,
        _ if CONTENT_STATUSES.contains(&answer.status) => true,
        Settings::Slack(_) => member(answer, "error").as_str().is_some_and(|error| SLACK_ERRORS.iter().any(|part| error.contains(part))),
        Settings::WeChat(_) => member(answer, "errcode").as_i64().is_some_and(|code| WECHAT_CODES.contains(&code)),
        _ => false,
    };
    is_about_content.then(|| format!("the service answered {}: {}", answer.status, answer.shown()))
}

fn member(answer: &HttpResponse, name: &str) -> Value {
    answer.json().and_then(|body| body.get(name).cloned()).unwrap_or_default()
}

/// The settings of a notification's integration, changed to the default text, which reports `fault`.
pub fn settings(texts: &Texts, fault: &str) -> Settings {
    let text = DefaultText::new(texts, fault);
    let (title, body, whole) = (text.title.clone(), text.body.clone(), text.whole.clone());
    let few = |max_alerts: usize| if max_alerts == 0 { WEBHOOK_ALERTS } else { max_alerts.min(WEBHOOK_ALERTS) };
    let mut settings = texts.notification.settings.clone();
    match &mut settings {
        Settings::Webhook(webhook) => match &mut webhook.payload {
            Some(payload) => {
                let shown = visible(texts.notification, webhook.max_alerts);
                DefaultText { texts: &texts.of(&shown), ..DefaultText::new(texts, fault) }.replace_failing(payload);
            }
            None => webhook.max_alerts = few(webhook.max_alerts),
        },
        Settings::IncidentIo(incidentio) => incidentio.max_alerts = few(incidentio.max_alerts),
        Settings::Email(email) => text.email(email),
        Settings::PagerDuty(pagerduty) => text.pagerduty(pagerduty),
        Settings::OpsGenie(opsgenie) => text.opsgenie(opsgenie),
        Settings::Slack(slack) => text.slack(slack),
        Settings::RocketChat(rocketchat) => text.rocketchat(rocketchat),
        Settings::Mattermost(mattermost) => text.mattermost(mattermost),
        Settings::Pushover(pushover) => text.pushover(pushover),
        Settings::Jira(jira) => text.jira(jira),
        Settings::VictorOps(victorops) => {
            (victorops.entity_display_name, victorops.state_message, victorops.monitoring_tool) = (title, body, SENDER.to_owned());
            text.keep_if(&mut victorops.message_type, |_| true);
            victorops.custom_fields.retain(|_, template| text.is_usable(template));
        }
        Settings::Sns(sns) => {
            (sns.subject, sns.message) = (title, whole);
            sns.attributes.retain(|name, template| text.is_usable(name) && text.is_usable(template));
        }
        Settings::WeChat(wechat) => (wechat.message, wechat.message_type) = (whole, "text".to_owned()),
        Settings::Telegram(telegram) => (telegram.message, telegram.parse_mode) = (whole, String::new()),
        Settings::Discord(discord) => {
            (discord.title, discord.message) = (title, body);
            text.keep_if(&mut discord.content, |_| true);
        }
        Settings::Webex(webex) => webex.message = whole,
        Settings::MsTeams(teams) => (teams.summary, teams.title, teams.text) = (title.clone(), title, body),
        Settings::MsTeamsV2(teams) => (teams.title, teams.text) = (title, body),
    }
    settings
}

/// The sender name in the default templates.
const SENDER: &str = "Alertmanager";

/// Each field is a template that renders its text literally.
struct DefaultText<'a> {
    texts: &'a Texts<'a>,
    title: String,
    body: String,
    /// Title and body together, for services with a single text.
    whole: String,
}

impl<'a> DefaultText<'a> {
    fn new(texts: &'a Texts<'a>, fault: &str) -> Self {
        let (title, body) = (title(texts.notification), body(texts.notification, fault));
        let constant = |text: &str| format!("{{{{ {} }}}}", quote(text));
        DefaultText { texts, whole: constant(&format!("{title}\n{body}")), title: constant(&title), body: constant(&body) }
    }

    fn is_usable(&self, template: &str) -> bool {
        self.texts.text(template).is_ok_and(|text| !text.is_empty())
    }

    /// Clears a template that fails or renders an invalid value.
    fn keep_if(&self, template: &mut String, is_valid: impl Fn(&str) -> bool) {
        if !self.texts.text(template).is_ok_and(|text| is_valid(&text)) {
            template.clear();
        }
    }

    /// Keeps the shape of a payload, and replaces every failing template with the default text.
    fn replace_failing(&self, payload: &mut Value) {
        match payload {
            Value::String(template) if self.texts.text(template).is_err() => template.clone_from(&self.whole),
            Value::Array(elements) => elements.iter_mut().for_each(|element| self.replace_failing(element)),
            Value::Object(members) => members.values_mut().for_each(|member| self.replace_failing(member)),
            _ => {}
        }
    }

    fn color(&self, firing: &str, resolved: &str) -> String {
        if self.texts.notification.is_firing() { firing } else { resolved }.to_owned()
    }

    fn email(&self, email: &mut Email) {
        email.headers.retain(|_, template| self.is_usable(template));
        email.headers.insert("Subject".to_owned(), self.title.clone());
        (email.text, email.html) = (self.body.clone(), String::new());
    }

    fn pagerduty(&self, pagerduty: &mut PagerDuty) {
        pagerduty.description.clone_from(&self.title);
        pagerduty.details = BTreeMap::from([("alerts".to_owned(), self.body.clone().into())]);
        (pagerduty.client, pagerduty.images, pagerduty.links) = (SENDER.to_owned(), Vec::new(), Vec::new());
        if !self.is_usable(&pagerduty.source) {
            SENDER.clone_into(&mut pagerduty.source);
        }
        self.keep_if(&mut pagerduty.severity, |severity| ["critical", "error", "warning", "info"].contains(&severity));
        self.keep_if(&mut pagerduty.client_url, |url| url.starts_with("http"));
        for template in [&mut pagerduty.class, &mut pagerduty.component, &mut pagerduty.group] {
            self.keep_if(template, |text| text.len() <= LINE_BYTES_MAX);
        }
    }

    fn opsgenie(&self, opsgenie: &mut OpsGenie) {
        (opsgenie.message, opsgenie.description, opsgenie.source) = (self.title.clone(), self.body.clone(), SENDER.to_owned());
        (opsgenie.details, opsgenie.note, opsgenie.actions) = (BTreeMap::new(), String::new(), String::new());
        self.keep_if(&mut opsgenie.priority, |priority| ["P1", "P2", "P3", "P4", "P5"].contains(&priority));
        for template in [&mut opsgenie.tags, &mut opsgenie.entity] {
            self.keep_if(template, |text| text.len() <= LINE_BYTES_MAX);
        }
        opsgenie.responders.retain(|given| {
            [&given.id, &given.name, &given.username, &given.kind].iter().all(|template| self.texts.text(template).is_ok())
        });
    }

    /// Without a channel, a webhook posts to its default channel.
    fn slack(&self, slack: &mut Slack) {
        for template in [&mut slack.channel, &mut slack.username, &mut slack.message_text] {
            self.keep_if(template, |text| text.len() <= LINE_BYTES_MAX);
        }
        (slack.title, slack.fallback, slack.text) = (self.title.clone(), self.title.clone(), self.body.clone());
        (slack.color, slack.fields, slack.actions) = (self.color("danger", "good"), Vec::new(), Vec::new());
        clear([&mut slack.title_link, &mut slack.pretext, &mut slack.footer, &mut slack.callback_id]);
        clear([&mut slack.icon_emoji, &mut slack.icon_url, &mut slack.image_url, &mut slack.thumb_url]);
    }

    fn rocketchat(&self, chat: &mut RocketChat) {
        (chat.title, chat.text, chat.color) = (self.title.clone(), self.body.clone(), self.color("red", "green"));
        (chat.fields, chat.actions) = (Vec::new(), Vec::new());
        clear([&mut chat.title_link, &mut chat.emoji, &mut chat.icon_url, &mut chat.image_url, &mut chat.thumb_url]);
    }

    fn mattermost(&self, chat: &mut Mattermost) {
        for template in [&mut chat.channel, &mut chat.username].into_iter().chain(chat.priority.as_mut().map(|given| &mut given.priority)) {
            self.keep_if(template, |_| true);
        }
        (chat.title, chat.fallback, chat.text) = (self.title.clone(), self.title.clone(), self.body.clone());
        (chat.color, chat.fields, chat.attachments, chat.props) = (self.color("danger", "good"), Vec::new(), Vec::new(), None);
        clear([&mut chat.title_link, &mut chat.pretext, &mut chat.author_name, &mut chat.author_link, &mut chat.author_icon]);
        clear([&mut chat.thumb_url, &mut chat.footer, &mut chat.footer_icon, &mut chat.image_url]);
        clear([&mut chat.icon_url, &mut chat.icon_emoji, &mut chat.kind]);
    }

    fn pushover(&self, pushover: &mut Pushover) {
        (pushover.title, pushover.message, pushover.html) = (self.title.clone(), self.body.clone(), false);
        clear([&mut pushover.url, &mut pushover.url_title]);
        self.keep_if(&mut pushover.priority, |priority| ["-2", "-1", "0", "1", "2"].contains(&priority));
        if pushover.priority.is_empty() {
            pushover.priority = Pushover::default().priority;
        }
        for template in [&mut pushover.device, &mut pushover.sound] {
            self.keep_if(template, |_| true);
        }
    }

    /// Clears the priority, because valid ones differ by project. Keeps the fields that render, because a project may require them.
    fn jira(&self, jira: &mut Jira) {
        (jira.summary.template, jira.description.template, jira.priority) = (self.title.clone(), self.body.clone(), String::new());
        jira.labels.retain(|template| self.texts.text(template).is_ok_and(|label| !label.is_empty() && !label.contains(' ')));
        jira.fields.retain(|_, field| self.texts.value(field).is_ok());
    }
}

fn clear<const N: usize>(templates: [&mut String; N]) {
    templates.into_iter().for_each(String::clear);
}

/// `[FIRING:2] DiskFull db-7`: the status, and the values of the labels that all alerts have.
fn title(notification: &Notification) -> String {
    let status = match notification.alerts.iter().filter(|alert| alert.firing).count() {
        0 => "[RESOLVED]".to_owned(),
        firing => format!("[FIRING:{firing}]"),
    };
    let common = notification.common_labels();
    let others = common.iter().filter(|(name, _)| *name != "alertname").map(|(_, value)| value);
    let words: Vec<&str> = [status.as_str()].into_iter().chain(common.find("alertname")).chain(others).collect();
    cut_bytes(&words.join(" ").replace(char::is_control, " "), TITLE_BYTES_MAX)
}

/// The error, the first alerts, and a link to all of them.
fn body(notification: &Notification, fault: &str) -> String {
    let mut lines = vec![format!("The configured text could not be sent: {}", cut_bytes(fault, FAULT_BYTES_MAX))];
    lines.extend(notification.fallback_reason.iter().map(|reason| format!("{FALLBACK_REASON}: {}", cut_bytes(reason, LINE_BYTES_MAX))));
    let of_status = |firing: bool| notification.alerts.iter().filter(move |alert| alert.firing == firing);
    let mut bytes = 0;
    let shown = of_status(true).chain(of_status(false)).map(line).take_while(|line| {
        bytes += line.len() + 1;
        bytes <= LINES_BYTES_MAX
    });
    let shown: Vec<String> = shown.collect();
    let more = notification.alerts.len() + notification.left_out - shown.len();
    lines.extend(shown);
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines.push(format!("{}/#/alerts", notification.world.external_url));
    lines.join("\n")
}

/// `firing: DiskFull (host=db-7): The disk is full.`
fn line(notified: &NotifiedAlert) -> String {
    let (labels, annotations): (&LabelSet, &LabelSet) = (&notified.alert.labels, &notified.alert.annotations);
    let pairs: Vec<String> = labels.iter().filter(|(name, _)| *name != "alertname").map(|(name, text)| format!("{name}={text}")).collect();
    let mut line = format!("{}: {}", notified.status(), labels.get("alertname"));
    line.extend((!pairs.is_empty()).then(|| format!(" ({})", cut_bytes(&pairs.join(", "), LINE_BYTES_MAX / 2))));
    line.extend(["summary", "description", "message"].iter().find_map(|name| annotations.find(name)).map(|text| format!(": {text}")));
    cut_bytes(&line, LINE_BYTES_MAX)
}
