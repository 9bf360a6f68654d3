//! Clients that name no isolation level, and draw tickets. A draw reads two keys, and writes the next number to one of them. So
//! two draws get the same ticket if the default level allows a lost update or write skew.

use aft_api::v1::transact_request::End;
use aft_api::v1::{
    Begin, Commit, Entry, Isolation, Mark, Resume, Seal, State, TransactRequest, TransactResponse,
};

use super::line::Line;
use super::requests::{get, put, with_steps};

const KEYS: [&str; 2] = ["tickets/left", "tickets/right"];
const CLIENTS: usize = 2;
const DRAWS: usize = 4;

/// How a draw gets from its read to its write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    OneNode,
    HandOver,
    /// The second node writes, and the first one gets the commit.
    ThereAndBack,
    Token,
}

pub(super) fn set_out(line: &Line) {
    (0..CLIENTS).for_each(|_| line.spawn(draw_all(line.clone())));
}

async fn draw_all(line: Line) {
    let hello = TransactRequest { wants_limits: true, ..TransactRequest::default() };
    let hello = line.ask(line.any_site(), hello).await;
    let limits = hello.response().and_then(|reply| reply.limits.as_ref());
    if limits.is_none_or(|limits| limits.isolation() == Isolation::ReadAtomic) {
        return;
    }
    for _ in 0..DRAWS {
        line.pause(0..300).await;
        let ticket = draw(&line).await;
        line.record(|record| record.tickets.extend(ticket));
    }
}

/// Returns the ticket, if its commit was acknowledged.
async fn draw(line: &Line) -> Option<usize> {
    let routes = [Route::OneNode, Route::HandOver, Route::ThereAndBack, Route::Token];
    let route = line.rng().choice(routes)?;
    let first = line.any_site();
    let request = TransactRequest {
        begin: Some(Begin::default()),
        end: (route != Route::OneNode).then_some(End::HandOn(Mark {})),
        seal: (route == Route::Token).then(Seal::default),
        ..with_steps([get(KEYS.map(str::to_owned))])
    };
    let read = line.ask(first, request).await;
    let ticket = read.entries().map(number).max()? + 1;
    line.pause(0..200).await;
    let committed = write(line, route, first, read.success()?, ticket).await?;
    (committed == State::Committed).then_some(ticket)
}

async fn write(
    line: &Line,
    route: Route,
    first: usize,
    begun: &TransactResponse,
    ticket: usize,
) -> Option<State> {
    let key = line.rng().choice(KEYS)?.to_owned();
    let attempt = begun.attempt.clone();
    let end = Some(End::Commit(Commit::default()));
    let mut request = TransactRequest { attempt, end, ..with_steps([put(key, ticket)]) };
    let mut site = if route == Route::OneNode { first } else { line.any_site() };
    match route {
        Route::OneNode => {}
        Route::HandOver => request.from_node.clone_from(&begun.node),
        Route::ThereAndBack => {
            let attempt = request.attempt.clone();
            let end = request.end.take();
            let there = TransactRequest { from_node: begun.node.clone(), ..request };
            line.ask(site, there).await.success()?;
            site = first;
            request = TransactRequest { attempt, end, ..with_steps([]) };
        }
        Route::Token => {
            let tokens = vec![begun.next_token.clone()];
            request.resume = Some(Resume { tokens, ..Resume::default() });
            request.attempt.clear();
        }
    }
    Some(line.ask(site, request).await.success()?.state())
}

fn number(entry: &Entry) -> usize {
    let text = entry.value.as_deref().and_then(|value| str::from_utf8(value).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}
