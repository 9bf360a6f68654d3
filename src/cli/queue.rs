//! `aft queue`: lists and pauses the groups of the queue, and shows, drops and redrives their messages.

use std::collections::BTreeSet;
use std::process::ExitCode;

use aft_client::{Client, Consumer, Error, GroupDetails, Message, PastDelivery};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::connect::Common;
use super::started::Access;
use super::{output, text};

/// An id names no message. `aft get` has the same status for a key without a value.
const EXIT_MISSING: u8 = 3;
/// A table shows this many bytes of a payload.
const PAYLOAD_BYTES_SHOWN: usize = 200;

/// List and pause groups, and show, drop or redrive their messages.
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
    List {
        /// List only the groups of this topic [default: all topics]
        topic: Option<String>,
    },
    /// Show the messages that a group has not handled, or its dead letters
    ///
    /// The command changes nothing. Delayed messages come last. The table cuts long payloads, and --json has them whole. A second
    /// table has the last deliveries that have failed.
    Show(ShowArgs),
    /// Show one message or dead letter, with the hosts, times and errors of its last deliveries
    ///
    /// The command changes nothing. If the group has handled the message, or never had it, the exit status is 3.
    Explain {
        #[command(flatten)]
        name: GroupName,
        /// Id of the message, as the emit has returned it
        id: String,
    },
    /// Send dead letters to their group again
    ///
    /// Each message leaves the dead-letter topic, keeps its id, and gets a new count of deliveries. No other group of its topic
    /// gets the message again. If an id names no dead letter of the group, the exit status is 3.
    Redrive(RedriveArgs),
    /// Give a group's consumers no further message
    ///
    /// The consumers keep the messages that they hold. New messages wait until aft queue resume.
    Pause(GroupName),
    /// End the pause of a group
    Resume(GroupName),
    /// Drop all messages that a group has not handled, or all its dead letters
    ///
    /// Delayed and held messages are dropped, too. Messages that are sent during the command stay.
    Purge(PurgeArgs),
    /// Drop single messages or dead letters of a group
    ///
    /// Other groups of the topic still get the messages. If an id names no message of the group, the exit status is 3.
    Drop {
        #[command(flatten)]
        name: GroupName,
        /// Ids of the messages, as aft queue show prints them
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
}

impl Action {
    fn access(&self) -> Access {
        match self {
            Self::List { .. } | Self::Show(_) | Self::Explain { .. } => Access::Read,
            Self::Redrive(_)
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Purge(_)
            | Self::Drop { .. } => Access::Write,
        }
    }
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
        Ok(self.consumer(client))
    }

    fn consumer(&self, client: &Client) -> Consumer {
        client.consumer(&self.topic, &self.group)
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

#[derive(Args)]
struct PurgeArgs {
    /// Topic of the messages
    topic: String,
    /// Name of the group [default: all groups of the topic, or the topic itself if it has none]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Drop the group's dead letters, and keep its other messages
    #[arg(long, requires = "group")]
    dead_letters: bool,
}

pub fn run(args: &QueueArgs) -> ExitCode {
    let common = &args.common;
    let access = args.action.as_ref().map_or(Access::Read, Action::access);
    common.run(access, async |client| {
        common.outlasting(|| client.limits()).await?;
        match &args.action {
            None => list(client, None, common).await,
            Some(Action::List { topic }) => list(client, topic.as_deref(), common).await,
            Some(Action::Show(args)) => show(client, args, common).await,
            Some(Action::Explain { name, id }) => explain(client, name, id, common).await,
            Some(Action::Redrive(args)) => redrive(client, args, common).await,
            Some(Action::Pause(name)) => set_paused(&name.consumer(client), true, common).await,
            Some(Action::Resume(name)) => set_paused(&name.consumer(client), false, common).await,
            Some(Action::Purge(args)) => purge(client, args, common).await,
            Some(Action::Drop { name, ids }) => drop_ids(&name.consumer(client), ids, common).await,
        }
    })
}

async fn list(client: &Client, topic: Option<&str>, common: &Common) -> Result<ExitCode, Error> {
    let mut groups = client.group_details(topic).await?;
    groups.extend(client.topics_without_group(topic).await?.into_iter().map(GroupDetails::from));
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
        false => {
            print_table(head, messages.iter().map(message_as_row), if_empty);
            print_histories(&messages);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print_histories(messages: &[Message]) {
    let rows = messages.iter().flat_map(|message| {
        message.history.iter().map(|delivery| {
            let [host, began, ended, error] = delivery_as_row(delivery);
            [message.id.clone(), host, began, ended, error]
        })
    });
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        output::print_line("");
        print_table(["id", "host", "began", "ended", "error"], rows.into_iter(), "");
    }
}

async fn explain(
    client: &Client,
    name: &GroupName,
    id: &str,
    common: &Common,
) -> Result<ExitCode, Error> {
    let Some(message) = name.open(client).await?.explain(id).await? else {
        output::print_error(format_args!(
            "the group has no message {id:?}: it is handled or dropped, or was never sent"
        ));
        return Ok(ExitCode::from(EXIT_MISSING));
    };
    if common.json {
        output::print_line(message_as_json(&message));
        return Ok(ExitCode::SUCCESS);
    }
    let [id, due, deliveries, consumer, key, payload] = message_as_row(&message);
    let state = match consumer.is_empty() {
        _ if message.is_dead_letter => "dead letter".to_owned(),
        true => "waiting".to_owned(),
        false => format!("held by {consumer}"),
    };
    let facts = [
        ("id", id),
        ("state", state),
        ("due", due),
        ("deliveries", deliveries),
        ("key", key),
        ("payload", payload),
    ];
    output::print_line(text::table(facts.map(|(name, value)| [name.to_owned(), value])));
    let rows = message.history.iter().map(delivery_as_row);
    print_table(["host", "began", "ended", "error"], rows, "no failed delivery is recorded");
    Ok(ExitCode::SUCCESS)
}

async fn redrive(client: &Client, args: &RedriveArgs, common: &Common) -> Result<ExitCode, Error> {
    let ids = distinct(&args.ids);
    let group = args.name.open(client).await?;
    let count = group.redrive((!args.all).then_some(&ids[..])).await?;
    match common.json {
        true => output::print_line(json!({ "redriven": count })),
        false => output::print_line(format_args!("dead letters sent again: {count}")),
    }
    Ok(report_missing(&ids, count, "dead letter"))
}

async fn set_paused(group: &Consumer, is_paused: bool, common: &Common) -> Result<ExitCode, Error> {
    match is_paused {
        true => group.pause().await?,
        false => group.resume().await?,
    }
    match (common.json, is_paused) {
        (true, _) => output::print_line(json!({ "is_paused": is_paused })),
        (false, true) => output::print_line("the group is paused"),
        (false, false) => output::print_line("the group is not paused"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn purge(client: &Client, args: &PurgeArgs, common: &Common) -> Result<ExitCode, Error> {
    let count = match args.group.as_ref().map(|group| client.consumer(&args.topic, group)) {
        Some(group) if args.dead_letters => group.purge_dead_letters().await?,
        Some(group) => group.purge().await?,
        None => client.purge_topic(&args.topic).await?,
    };
    print_dropped(count, common);
    Ok(ExitCode::SUCCESS)
}

async fn drop_ids(group: &Consumer, ids: &[String], common: &Common) -> Result<ExitCode, Error> {
    let ids = distinct(ids);
    let count = group.drop_messages(&ids).await?;
    print_dropped(count, common);
    Ok(report_missing(&ids, count, "message"))
}

fn print_dropped(count: u64, common: &Common) {
    match common.json {
        true => output::print_line(json!({ "dropped": count })),
        false => output::print_line(format_args!("messages dropped: {count}")),
    }
}

fn distinct(ids: &[String]) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(ids.iter().cloned()))
}

/// The exit status of a command that has found only this number of its ids.
fn report_missing(ids: &[String], found: u64, kind: &str) -> ExitCode {
    let missing = (ids.len() as u64).saturating_sub(found);
    if missing == 0 {
        return ExitCode::SUCCESS;
    }
    output::print_error(format_args!("ids that name no {kind} of the group: {missing}"));
    ExitCode::from(EXIT_MISSING)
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

fn group_as_row(GroupDetails { status, overdue, .. }: &GroupDetails) -> [String; 8] {
    let count = |count| text::at_least(count, status.is_partial);
    let mode = match status.shared {
        _ if status.group.is_empty() => "no group",
        true => "shared",
        false => "exclusive",
    };
    let limit = if status.limit > 0 { format!(", limit {}", status.limit) } else { String::new() };
    let pause = if status.is_paused { ", paused" } else { "" };
    let overdue = if *overdue > 0 { format!(", {overdue} overdue") } else { String::new() };
    [
        status.topic.clone(),
        status.group.clone(),
        count(status.backlog),
        text::millis(status.oldest_age_ms),
        count(status.held),
        count(status.delayed),
        count(status.dead_letters),
        format!("{mode}{limit}{pause}{overdue}"),
    ]
}

fn group_as_json(GroupDetails { status, overdue, .. }: &GroupDetails) -> Value {
    json!({
        "topic": status.topic, "group": status.group, "backlog": status.backlog, "oldest_age_ms": status.oldest_age_ms,
        "held": status.held, "delayed": status.delayed, "dead_letters": status.dead_letters, "is_partial": status.is_partial,
        "is_declared": status.is_declared, "shared": status.shared, "deliveries_max": status.deliveries_max,
        "dead_letter_topic": status.dead_letter_topic, "pause_ms": status.pause_ms, "pause_max_ms": status.pause_max_ms,
        "limit": status.limit, "is_paused": status.is_paused, "overdue": overdue,
    })
}

fn message_as_row(message: &Message) -> [String; 6] {
    let shown = message.payload.get(..PAYLOAD_BYTES_SHOWN).unwrap_or(&message.payload);
    let mark = if shown.len() < message.payload.len() { "…" } else { "" };
    [
        message.id.clone(),
        time(message.due_ms),
        message.deliveries.to_string(),
        message.consumer.clone(),
        message.key.clone(),
        format!("{}{mark}", String::from_utf8_lossy(shown)),
    ]
}

fn delivery_as_row(delivery: &PastDelivery) -> [String; 4] {
    let or_dash = |text: &str| if text.is_empty() { "-" } else { text }.to_owned();
    // A delivery that was stored before 0.6.0 has no beginning.
    let began = if delivery.began_ms == 0 { "-".to_owned() } else { time(delivery.began_ms) };
    [or_dash(&delivery.host), began, time(delivery.ended_ms), or_dash(&delivery.error)]
}

fn time(ms: u64) -> String {
    text::time(ms.saturating_mul(1_000_000))
}

fn message_as_json(message: &Message) -> Value {
    let history = message.history.iter().map(|past| {
        json!({ "host": past.host, "began_ms": past.began_ms, "ended_ms": past.ended_ms, "error": past.error })
    });
    let mut object = json!({
        "id": message.id, "due_ms": message.due_ms, "deliveries": message.deliveries, "consumer": message.consumer,
        "key": message.key, "is_dead_letter": message.is_dead_letter, "history": history.collect::<Vec<_>>(),
        "idempotency_key": message.idempotency_key,
    });
    match str::from_utf8(&message.payload) {
        Ok(text) => object["value"] = text.into(),
        Err(_) => object["value_base64"] = BASE64_STANDARD.encode(&message.payload).into(),
    }
    object
}
