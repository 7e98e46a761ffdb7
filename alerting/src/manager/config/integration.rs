//! An integration: one element of a receiver's `KIND_configs`.

use serde_yaml_ng::Value;
use yaml::section::Fields;
use yaml::setting::Context;
use yaml::{Node, YamlError};

use super::budget::Budget;
use super::chat::{Mattermost, RocketChat, Slack};
use super::global::Global;
use super::http::HttpConfig;
use super::inherit::Inherit;
use super::kinds::{Discord, Email, MsTeams, MsTeamsV2, Pushover, Telegram, WeChat, Webex};
use super::services::{IncidentIo, Jira, OpsGenie, PagerDuty, Sns, VictorOps, Webhook};
use super::setting::Setting;

/// Declares the kinds with the names that files, logs and metrics give them.
macro_rules! kinds {
    ($($kind:ident $name:literal $list:literal,)*) => {
        /// The settings of an integration, including those inherited from `global`.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Settings {
            $($kind(Box<$kind>),)*
        }

        impl Settings {
            /// The name of the kind, such as `webhook`.
            pub fn kind(&self) -> &'static str {
                match self {
                    $(Settings::$kind(_) => $name,)*
                }
            }

            /// Whether resolved alerts are notified too.
            pub fn send_resolved(&self) -> bool {
                match self {
                    $(Settings::$kind(settings) => settings.send_resolved,)*
                }
            }

            /// Its HTTP client settings; `None` for email.
            pub fn http(&self) -> Option<&HttpConfig> {
                match self {
                    $(Settings::$kind(settings) => settings.http(),)*
                }
            }
        }

        /// The fields of a receiver that list integrations.
        pub const LISTS: &[&str] = &[$($list),*];

        /// Reads all lists of integrations from a receiver.
        pub fn read_all(
            fields: &mut Fields,
            global: &Global,
            context: &Context,
            budget: &mut Budget,
        ) -> Result<Vec<Integration>, YamlError> {
            let mut integrations = Vec::new();
            $(for (index, node) in fields.take($list).map_or(Ok(&[][..]), Node::list)?.iter().enumerate() {
                let bytes = budget.integration(node).map_err(|message| node.error(message))?;
                let mut settings = $kind::read(node, context)?;
                settings.inherit(global).map_err(|message| node.error(message))?;
                integrations.push(Integration { index, settings: Settings::$kind(Box::new(settings)), bytes });
            })*
            Ok(integrations)
        }

        /// The lists in the file's format.
        pub fn print_all(integrations: &[Integration]) -> Vec<(&'static str, Value)> {
            let mut lists = Vec::new();
            $(let list: Vec<Value> = integrations.iter().filter_map(|integration| match &integration.settings {
                Settings::$kind(settings) => settings.print(),
                _ => None,
            }).collect();
            if !list.is_empty() {
                lists.push(($list, Value::Sequence(list)));
            })*
            lists
        }
    };
}

kinds! {
    Webhook "webhook" "webhook_configs",
    Email "email" "email_configs",
    PagerDuty "pagerduty" "pagerduty_configs",
    OpsGenie "opsgenie" "opsgenie_configs",
    WeChat "wechat" "wechat_configs",
    Slack "slack" "slack_configs",
    VictorOps "victorops" "victorops_configs",
    Pushover "pushover" "pushover_configs",
    Sns "sns" "sns_configs",
    Telegram "telegram" "telegram_configs",
    Discord "discord" "discord_configs",
    Webex "webex" "webex_configs",
    MsTeams "msteams" "msteams_configs",
    MsTeamsV2 "msteamsv2" "msteamsv2_configs",
    Jira "jira" "jira_configs",
    IncidentIo "incidentio" "incidentio_configs",
    RocketChat "rocketchat" "rocketchat_configs",
    Mattermost "mattermost" "mattermost_configs",
}

impl Settings {
    /// Whether the service keeps one incident, issue or message for a group, which a notification without firing alerts closes.
    pub fn has_incident(&self) -> bool {
        match self {
            Settings::PagerDuty(_) | Settings::OpsGenie(_) | Settings::VictorOps(_) | Settings::Jira(_) | Settings::IncidentIo(_) => true,
            Settings::Slack(slack) => slack.update_message,
            _ => false,
        }
    }
}

/// An element of `KIND_configs`.
#[derive(Clone, Debug)]
pub struct Integration {
    /// Its index in the list of its kind, from 0.
    pub index: usize,
    pub settings: Settings,
    /// The approximate size of a copy of its settings, without the defaults.
    pub bytes: usize,
}

/// Ignores `bytes`, which depends on how the settings are written.
impl PartialEq for Integration {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index && self.settings == other.settings
    }
}

impl Integration {
    /// `webhook[0]`: unique within a receiver.
    pub fn name(&self) -> String {
        format!("{}[{}]", self.settings.kind(), self.index)
    }
}
