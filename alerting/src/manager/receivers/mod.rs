//! Receivers: turn a notification into requests, and the responses into an outcome.
//!
//! The driver calls [`step`] repeatedly with all responses so far, until it returns [`Step::End`]. `step` keeps no state, so the driver
//! may stop at any point, and the same notification always produces the same requests.

pub mod mail;
pub mod secrets;
pub mod exchange;
pub mod texts;
mod email;
mod webhook;
mod slack;
mod mattermost;
mod rocketchat;
mod pagerduty;
mod opsgenie;
mod victorops;
mod teams;
mod messengers;
mod wechat;
pub mod sigv4;
mod sns;
mod jira;
mod default_text;

use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::config::integration::Settings;
use super::flush::Outcome;
use super::notification::Notification;
use crate::template::{self, SharedBudget};

use self::exchange::{IDEMPOTENCY_HEADER, ReceiverResponse, Step, cut_bytes};
use self::texts::{ReadFile, TEMPLATE_FAILED, Texts};

/// Size limits for an error message, and for a message id that a service returns.
const OUTCOME_BYTES_MAX: usize = 2 << 10;
const ID_BYTES_MAX: usize = 128;

/// Creates the budget for one attempt to render a message.
type NewBudget<'a> = &'a dyn Fn() -> Rc<SharedBudget>;

/// The next step of a notification, given the responses to the previous steps.
///
/// A message about thousands of alerts may be too large. It is then rendered for half of them, or a quarter, and reports how many are
/// omitted. [`Step::DefaultText`] is returned at most once: never for a notification that already uses the default text.
pub fn step(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile) -> Step {
    large_step(notification, answers, read_file, usize::MAX)
}

/// Like [`step`], on a node that has only `bytes_max` of memory for a message.
pub fn large_step(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile, bytes_max: usize) -> Step {
    step_within(notification, answers, read_file, &|| Rc::new(SharedBudget::for_large_message(bytes_max)))
}

/// Like [`step`], but `None` if rendering needs more than `bytes_max` of memory.
pub fn bounded_step(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile, bytes_max: usize) -> Option<Step> {
    let budget = Rc::new(SharedBudget::for_smaller_message(bytes_max));
    let next_step = step_within(notification, answers, read_file, &|| Rc::clone(&budget));
    (!budget.is_exceeded()).then_some(next_step)
}

fn step_within(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile, budget: NewBudget) -> Step {
    // Outcomes are logged and stored, and they quote the service.
    let cut = |cause: String| cut_bytes(&cause, OUTCOME_BYTES_MAX);
    match step_with_any_text(notification, answers, read_file, budget) {
        Step::End(Outcome::Done { mut memory }) => {
            memory.retain(|_, id| id.len() <= ID_BYTES_MAX);
            Step::End(Outcome::Done { memory })
        }
        Step::End(Outcome::Retry { cause, after_ms }) => Step::End(Outcome::Retry { cause: cut(cause), after_ms }),
        Step::End(Outcome::Refused { cause }) => Step::End(Outcome::Refused { cause: cut(cause) }),
        Step::DefaultText(fault) => Step::DefaultText(cut(fault)),
        request => request,
    }
}

fn step_with_any_text(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile, budget: NewBudget) -> Step {
    let Some(fault) = &notification.text_fault else {
        return match step_that_fits(notification, answers, read_file, budget) {
            Step::End(Outcome::Refused { cause }) if cause.starts_with(TEMPLATE_FAILED) => Step::DefaultText(cause),
            step => step,
        };
    };
    let settings = default_text::settings(&Texts::new(notification, read_file, budget()), fault);
    step_that_fits(&Notification { settings, ..notification.clone() }, answers, read_file, budget)
}

fn step_that_fits(notification: &Notification, answers: &[ReceiverResponse], read_file: ReadFile, budget: NewBudget) -> Step {
    let mut alerts = notification.alerts.len();
    let mut next_step = next(&Texts::new(notification, read_file, budget()), answers);
    while alerts > 1 && matches!(&next_step, Err(Outcome::Refused { cause }) if template::is_too_large(cause)) {
        alerts /= 2;
        next_step = next(&Texts::new(&notification.with_first_alerts(alerts), read_file, budget()), answers);
    }
    next_step.unwrap_or_else(Step::End)
}

fn next(texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    let settings = &texts.notification.settings;
    let Some(http) = settings.http() else { return step_of_kind(settings, texts, answers) };
    let mut headers = texts.http_headers(http)?;
    let mut request = match step_of_kind(settings, texts, answers)? {
        Step::Request(request) => request,
        other => return Ok(other),
    };
    // Headers that the integration sets itself, such as a signature, take precedence.
    headers.retain(|(name, _)| request.header(name).is_none());
    request.headers.extend(headers);
    request.secrets = texts.secrets.take();
    Ok(Step::Request(request.with_header(IDEMPOTENCY_HEADER, texts.notification.key())))
}

fn step_of_kind(settings: &Settings, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(fault) = default_text::refused_content(texts.notification, answers) {
        return Ok(Step::DefaultText(fault));
    }
    match settings {
        Settings::Webhook(webhook) => webhook::step(webhook, texts, answers),
        Settings::Email(email) => email::step(email, texts, answers),
        Settings::PagerDuty(pagerduty) => pagerduty::step(pagerduty, texts, answers),
        Settings::OpsGenie(opsgenie) => opsgenie::step(opsgenie, texts, answers),
        Settings::WeChat(wechat) => wechat::step(wechat, texts, answers),
        Settings::Slack(slack) => slack::step(slack, texts, answers),
        Settings::VictorOps(victorops) => victorops::step(victorops, texts, answers),
        Settings::Pushover(pushover) => messengers::pushover(pushover, texts, answers),
        Settings::Sns(sns) => sns::step(sns, texts, answers),
        Settings::Telegram(telegram) => messengers::telegram(telegram, texts, answers),
        Settings::Discord(discord) => messengers::discord(discord, texts, answers),
        Settings::Webex(webex) => messengers::webex(webex, texts, answers),
        Settings::MsTeams(teams) => teams::step(teams, texts, answers),
        Settings::MsTeamsV2(teams) => teams::step_v2(teams, texts, answers),
        Settings::Jira(jira) => jira::step(jira, texts, answers),
        Settings::IncidentIo(incidentio) => webhook::step_incidentio(incidentio, texts, answers),
        Settings::RocketChat(rocketchat) => rocketchat::step(rocketchat, texts, answers),
        Settings::Mattermost(mattermost) => mattermost::step(mattermost, texts, answers),
    }
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}
