//! Receivers with Slack-style attachments: Slack, Mattermost and Rocket.Chat.

use super::global::SLACK_APP_URL;
use super::http::HttpConfig;
use super::setting::{GoDuration, Secret, no_validation, one_of, settings, template};
use super::url::{SecretUrl, Url};

settings! {
    /// `slack_configs`.
    Slack, "slack_configs", check_slack, {
        send_resolved: bool = false,
        http_config: Option<HttpConfig> = None,
        api_url: Option<SecretUrl> = None,
        api_url_file: String = String::new(),
        channel: String = String::new(),
        username: String = template("slack.default.username"),
        color: String = template("slack.default.color"),
        title: String = template("slack.default.title"),
        title_link: String = template("slack.default.titlelink"),
        pretext: String = template("slack.default.pretext"),
        text: String = template("slack.default.text"),
        fields: Vec<Field> = Vec::new(),
        short_fields: bool = false,
        footer: String = template("slack.default.footer"),
        fallback: String = template("slack.default.fallback"),
        callback_id: String = template("slack.default.callbackid"),
        icon_emoji: String = template("slack.default.iconemoji"),
        icon_url: String = template("slack.default.iconurl"),
        image_url: String = String::new(),
        thumb_url: String = String::new(),
        link_names: bool = false,
        mrkdwn_in: Vec<String> = Vec::new(),
        actions: Vec<SlackAction> = Vec::new(),
    } newer {
        app_token: Secret = Secret::default(),
        app_token_file: String = String::new(),
        app_url: Option<Url> = None,
        message_text: String = String::new(),
        update_message: bool = false,
        timeout: GoDuration = GoDuration(0),
    }
}

fn check_slack(slack: &Slack) -> Result<(), String> {
    one_of("api_url", slack.api_url.is_some(), &slack.api_url_file)?;
    one_of("app_token", !slack.app_token.is_empty(), &slack.app_token_file)?;
    let (by_url, by_token) =
        (slack.api_url.is_some() || !slack.api_url_file.is_empty(), !slack.app_token.is_empty() || !slack.app_token_file.is_empty());
    if by_url && by_token {
        return Err("at most one of api_url/api_url_file & app_token/app_token_file must be configured".to_owned());
    }
    if slack.update_message && slack.api_url.as_ref().is_none_or(|url| url.0.as_str() != SLACK_APP_URL) {
        return Err(format!("update_message can only be used with bot tokens. api_url must be set to {SLACK_APP_URL}"));
    }
    Ok(())
}

settings! {
    /// One of the `fields` of a message in Slack or Mattermost.
    Field, "fields", |field: &Field| {
        if field.title.is_empty() {
            return Err("missing title in field configuration".to_owned());
        }
        if field.value.is_empty() {
            return Err("missing value in field configuration".to_owned());
        }
        Ok(())
    }, {
        title: String = String::new(),
        value: String = String::new(),
        short: Option<bool> = None,
    } newer {
    }
}

settings! {
    /// One of the `actions` of Slack: a button.
    SlackAction, "actions", |action: &SlackAction| {
        let missing = [("type", &action.kind), ("text", &action.text)].into_iter().find(|(_, text)| text.is_empty());
        if let Some((name, _)) = missing {
            return Err(format!("missing {name} in Slack action configuration"));
        }
        if action.url.is_empty() && action.name.is_empty() {
            return Err("missing name or url in Slack action configuration".to_owned());
        }
        Ok(())
    }, {
        kind as "type": String = String::new(),
        text: String = String::new(),
        url: String = String::new(),
        style: String = String::new(),
        name: String = String::new(),
        value: String = String::new(),
        confirm: Option<SlackConfirmation> = None,
    } newer {
    }
}

settings! {
    /// `confirm` of an action: its confirmation dialog.
    SlackConfirmation, "confirm", |question: &SlackConfirmation| {
        if question.text.is_empty() { Err("missing text in Slack confirmation configuration".to_owned()) } else { Ok(()) }
    }, {
        text: String = String::new(),
        title: String = String::new(),
        ok_text: String = String::new(),
        dismiss_text: String = String::new(),
    } newer {
    }
}

settings! {
    /// `rocketchat_configs`.
    RocketChat, "rocketchat_configs", |rocketchat: &RocketChat| {
        one_of("token", rocketchat.token.is_some(), &rocketchat.token_file)?;
        one_of("token_id", rocketchat.token_id.is_some(), &rocketchat.token_id_file)
    }, {
        send_resolved: bool = false,
        http_config: Option<HttpConfig> = None,
        api_url: Option<Url> = None,
        token_id: Option<Secret> = None,
        token_id_file: String = String::new(),
        token: Option<Secret> = None,
        token_file: String = String::new(),
        channel: String = String::new(),
        color: String = "{{ if eq .Status \"firing\" }}red{{ else }}green{{ end }}".to_owned(),
        title: String = template("rocketchat.default.title"),
        title_link: String = template("rocketchat.default.titlelink"),
        text: String = template("rocketchat.default.text"),
        fields: Vec<RocketChatField> = Vec::new(),
        short_fields: bool = false,
        emoji: String = template("rocketchat.default.emoji"),
        icon_url: String = template("rocketchat.default.iconurl"),
        image_url: String = String::new(),
        thumb_url: String = String::new(),
        link_names: bool = false,
        actions: Vec<RocketChatAction> = Vec::new(),
    } newer {
    }
}

settings! {
    /// One of the `fields` of Rocket.Chat.
    RocketChatField, "fields", no_validation, {
        short: Option<bool> = None,
        title: String = String::new(),
        value: String = String::new(),
    } newer {
    }
}

settings! {
    /// One of the `actions` of Rocket.Chat: a button. Field names have no underscores in the file, as in Alertmanager.
    RocketChatAction, "actions", no_validation, {
        kind as "type": String = String::new(),
        text: String = String::new(),
        url: String = String::new(),
        image_url as "imageurl": String = String::new(),
        is_webview as "iswebview": bool = false,
        webview_height_ratio as "webviewheightratio": String = String::new(),
        msg: String = String::new(),
        msg_in_chat_window as "msginchatwindow": bool = false,
        msg_processing_type as "msgprocessingtype": String = String::new(),
    } newer {
    }
}

settings! {
    /// `mattermost_configs`.
    Mattermost, "mattermost_configs", |mattermost: &Mattermost| {
        one_of("webhook_url", mattermost.webhook_url.is_some(), &mattermost.webhook_url_file)
    }, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        webhook_url: Option<SecretUrl> = None,
        webhook_url_file: String = String::new(),
        channel: String = String::new(),
        username: String = template("mattermost.default.username"),
        text: String = template("mattermost.default.text"),
        fallback: String = template("mattermost.default.fallback"),
        color: String = template("mattermost.default.color"),
        pretext: String = String::new(),
        author_name: String = String::new(),
        author_link: String = String::new(),
        author_icon: String = String::new(),
        title: String = template("mattermost.default.title"),
        title_link: String = template("mattermost.default.titlelink"),
        fields: Vec<Field> = Vec::new(),
        thumb_url: String = String::new(),
        footer: String = String::new(),
        footer_icon: String = String::new(),
        image_url: String = String::new(),
        icon_url: String = String::new(),
        icon_emoji: String = String::new(),
        attachments: Vec<MattermostAttachment> = Vec::new(),
        kind as "type": String = String::new(),
        props: Option<MattermostProps> = None,
        priority: Option<MattermostPriority> = None,
    } newer {
    }
}

settings! {
    /// One of the `attachments` of Mattermost; they replace the one that the receiver's own fields make.
    MattermostAttachment, "attachments", no_validation, {
        fallback: String = String::new(),
        color: String = String::new(),
        pretext: String = String::new(),
        text: String = String::new(),
        author_name: String = String::new(),
        author_link: String = String::new(),
        author_icon: String = String::new(),
        title: String = String::new(),
        title_link: String = String::new(),
        fields: Vec<Field> = Vec::new(),
        thumb_url: String = String::new(),
        footer: String = String::new(),
        footer_icon: String = String::new(),
        image_url: String = String::new(),
    } newer {
    }
}

settings! {
    /// `props` of Mattermost.
    MattermostProps, "props", no_validation, {
        card: String = String::new(),
    } newer {
    }
}

settings! {
    /// `priority` of Mattermost.
    MattermostPriority, "priority", no_validation, {
        priority: String = String::new(),
        requested_ack: bool = false,
        persistent_notifications: bool = false,
    } newer {
    }
}
