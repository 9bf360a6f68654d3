//! `aft queue`: lists the groups of the queue, shows their messages, and sends dead letters again.

use std::collections::BTreeSet;
use std::process::ExitCode;

use aft_client::{Client, Consumer, Error, ErrorCode, GroupStatus, Message};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::connect::Common;
use super::started::Access;
use super::{output, text};

/// An id of `aft queue redrive` names no dead letter. `aft get` has the same status for a key without a value.
const EXIT_MISSING: u8 = 3;
/// A table shows this many bytes of a payload.
const PAYLOAD_BYTES_SHOWN: usize = 200;

/// List groups with their backlogs, show messages, and send dead letters again.
///
/// Without a command, this is aft queue list.
#[derive(Args)]
#[command(mut_args(|option| option.global(true)))]
pub struct QueueArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand)]
enum Action {
    /// List the groups, with what waits for each
    ///
    /// The backlog has the due messages that the group has not handled, and OLDEST says for how long the first of them has been
    /// due. A number with a + is a lower bound. A topic that has messages and no group comes last, with the mode "no group".
    #[command(alias = "groups")]
    List {
        /// List only the groups of this topic [default: all topics]
        topic: Option<String>,
    },
    /// Show the messages that a group has not handled, or its dead letters
    ///
    /// The command changes nothing. Delayed messages come last. The table cuts long payloads, and --json has them whole.
    #[command(alias = "peek")]
    Show(ShowArgs),
    /// Send dead letters to their group again
    ///
    /// Each message leaves the dead-letter topic, and gets a new id and a new count of deliveries. No other group of its topic
    /// gets the message again. If an id names no dead letter of the group, the exit status is 3.
    Redrive(RedriveArgs),
}

#[derive(Args)]
struct GroupName {
    /// Topic that the group consumes
    topic: String,
    /// Name of the group
    group: String,
}

impl GroupName {
    /// The sidecar treats an unknown group as a new one, which would hide a typing error.
    async fn open(&self, client: &Client) -> Result<Consumer, Error> {
        let Self { topic, group } = self;
        if !client.groups(Some(topic)).await?.iter().any(|status| status.group == *group) {
            output::print_error(format_args!("the topic {topic:?} has no group {group:?} yet"));
        }
        Ok(client.consumer(topic, group))
    }
}

#[derive(Args)]
struct ShowArgs {
    #[command(flatten)]
    name: GroupName,
    /// Show the group's dead letters
    #[arg(long)]
    dead_letters: bool,
    /// Largest number of messages to show
    #[arg(long, value_name = "N", default_value = "20", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Args)]
struct RedriveArgs {
    #[command(flatten)]
    name: GroupName,
    /// Ids of the dead letters, as aft queue show --dead-letters prints them
    #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
    ids: Vec<String>,
    /// Send all dead letters of the group
    #[arg(long)]
    all: bool,
}

pub fn run(args: &QueueArgs) -> ExitCode {
    let common = &args.common;
    let writes = matches!(args.action, Some(Action::Redrive(_)));
    let access = if writes { Access::Write } else { Access::Read };
    common.run(access, async |client| {
        common.outlasting(|| client.limits()).await?;
        match &args.action {
            None => list(client, None, common).await,
            Some(Action::List { topic }) => list(client, topic.as_deref(), common).await,
            Some(Action::Show(args)) => show(client, args, common).await,
            Some(Action::Redrive(args)) => redrive(client, args, common).await,
        }
    })
}

async fn list(client: &Client, topic: Option<&str>, common: &Common) -> Result<ExitCode, Error> {
    let mut groups = client.groups(topic).await?;
    match client.topics_without_group(topic).await {
        // A sidecar before 0.5.0 cannot list them.
        Err(error) if error.code == ErrorCode::Unsupported => {}
        topics => groups.extend(topics?),
    }
    let head = ["topic", "group", "backlog", "oldest", "held", "delayed", "dead letters", "mode"];
    match common.json {
        true => groups.iter().map(group_as_json).for_each(output::print_line),
        false => print_table(head, groups.iter().map(group_as_row), "no group exists"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn show(client: &Client, args: &ShowArgs, common: &Common) -> Result<ExitCode, Error> {
    let group = args.name.open(client).await?;
    let limit = args.limit as usize;
    let (messages, if_empty) = match args.dead_letters {
        true => (group.dead_letters(limit).await?, "the group has no dead letter"),
        false => (group.peek(limit).await?, "no message waits for the group"),
    };
    let head = ["id", "due", "deliveries", "consumer", "key", "payload"];
    match common.json {
        true => messages.iter().map(message_as_json).for_each(output::print_line),
        false => print_table(head, messages.iter().map(message_as_row), if_empty),
    }
    Ok(ExitCode::SUCCESS)
}

async fn redrive(client: &Client, args: &RedriveArgs, common: &Common) -> Result<ExitCode, Error> {
    let ids = Vec::from_iter(BTreeSet::from_iter(args.ids.iter().cloned()));
    let group = args.name.open(client).await?;
    let count = group.redrive((!args.all).then_some(&ids[..])).await?;
    match common.json {
        true => output::print_line(json!({ "redriven": count })),
        false => output::print_line(format_args!("dead letters sent again: {count}")),
    }
    let missing = (ids.len() as u64).saturating_sub(count);
    if missing > 0 {
        output::print_error(format_args!("ids that name no dead letter of the group: {missing}"));
        return Ok(ExitCode::from(EXIT_MISSING));
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn print_table<const N: usize>(
    head: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
    if_empty: &str,
) {
    match rows.len() {
        0 => output::print_line(if_empty),
        _ => output::print(text::table([head.map(str::to_uppercase)].into_iter().chain(rows))),
    }
}

fn group_as_row(status: &GroupStatus) -> [String; 8] {
    let count = |count| text::at_least(count, status.is_partial);
    let mode = match status.shared {
        _ if status.group.is_empty() => "no group",
        true => "shared",
        false => "exclusive",
    };
    [
        status.topic.clone(),
        status.group.clone(),
        count(status.backlog),
        text::millis(status.oldest_age_ms),
        count(status.held),
        count(status.delayed),
        count(status.dead_letters),
        mode.to_owned(),
    ]
}

fn group_as_json(status: &GroupStatus) -> Value {
    json!({
        "topic": status.topic, "group": status.group, "backlog": status.backlog, "oldest_age_ms": status.oldest_age_ms,
        "held": status.held, "delayed": status.delayed, "dead_letters": status.dead_letters, "is_partial": status.is_partial,
        "is_declared": status.is_declared, "shared": status.shared, "deliveries_max": status.deliveries_max,
        "dead_letter_topic": status.dead_letter_topic, "pause_ms": status.pause_ms, "pause_max_ms": status.pause_max_ms,
    })
}

fn message_as_row(message: &Message) -> [String; 6] {
    let shown = message.payload.get(..PAYLOAD_BYTES_SHOWN).unwrap_or(&message.payload);
    let mark = if shown.len() < message.payload.len() { "…" } else { "" };
    [
        message.id.clone(),
        text::time(message.due_ms.saturating_mul(1_000_000)),
        message.deliveries.to_string(),
        message.consumer.clone(),
        message.key.clone(),
        format!("{}{mark}", String::from_utf8_lossy(shown)),
    ]
}

fn message_as_json(message: &Message) -> Value {
    let mut object = json!({
        "id": message.id, "due_ms": message.due_ms, "deliveries": message.deliveries, "consumer": message.consumer,
        "key": message.key,
    });
    match str::from_utf8(&message.payload) {
        Ok(text) => object["value"] = text.into(),
        Err(_) => object["value_base64"] = BASE64_STANDARD.encode(&message.payload).into(),
    }
    object
}
