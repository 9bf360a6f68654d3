//! Commands to Redis and their replies, independent of any client library.

use bytes::Bytes;

use super::{Fault, FaultKind, Script};

/// A new command has room for this many bytes and words, so that few commands must grow.
const USUAL_BYTES: usize = 512;
const USUAL_WORDS: usize = 16;

/// The servers that execute a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Route {
    /// The masters that hold the keys of the command. In a cluster, the keys of `MGET` and `UNLINK` may lie on several
    /// masters. All other commands name keys of one slot.
    #[default]
    Keys,
    /// All masters of a cluster. The reply is a list of pairs: the address of a master, and its reply.
    EachMaster,
    /// The master with this address, as in the reply to [`EachMaster`](Self::EachMaster).
    Master(String),
}

/// A command or a script call: the words that go to the server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Command {
    /// The servers that execute the command.
    pub route: Route,
    /// The script that the command calls, if it calls one.
    pub script: Option<Script>,
    /// All words without a separator.
    bytes: Vec<u8>,
    /// The end of each word in `bytes`.
    ends: Vec<usize>,
}

impl Command {
    /// A command without arguments.
    pub fn new(name: &str) -> Self {
        let (bytes, ends) = (Vec::with_capacity(USUAL_BYTES), Vec::with_capacity(USUAL_WORDS));
        Self { bytes, ends, ..Self::default() }.arg(name)
    }

    /// Makes room for further arguments of this size in bytes.
    pub(crate) fn with_room(mut self, bytes: usize) -> Self {
        self.bytes.reserve(bytes);
        self
    }

    /// Adds the argument that `write` appends.
    pub(crate) fn arg_from(mut self, write: impl FnOnce(&mut Vec<u8>)) -> Self {
        write(&mut self.bytes);
        self.ends.push(self.bytes.len());
        self
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(self, word: impl AsRef<[u8]>) -> Self {
        self.arg_from(|bytes| bytes.extend_from_slice(word.as_ref()))
    }

    /// Adds an argument that is a number.
    #[must_use]
    pub fn number(self, number: u64) -> Self {
        self.arg(number.format_into(&mut core::fmt::NumBuffer::new()))
    }

    /// Adds several arguments.
    #[must_use]
    pub fn args<W: AsRef<[u8]>>(self, words: impl IntoIterator<Item = W>) -> Self {
        words.into_iter().fold(self, Self::arg)
    }

    /// Says which script the command calls.
    pub(crate) fn calling(self, script: Script) -> Self {
        Self { script: Some(script), ..self }
    }

    /// Sends the command to these servers.
    #[must_use]
    pub fn to(self, route: Route) -> Self {
        Self { route, ..self }
    }

    /// The name of the command and its arguments.
    pub fn words(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }

    /// Total size of all words in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

/// A server's reply to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// There is no such entry.
    Nil,
    /// A number.
    Int(i64),
    /// A string.
    Bytes(Bytes),
    /// A short text, such as `OK`.
    Status(String),
    /// Several replies in one.
    List(Vec<Reply>),
    /// An error. The text begins with its code, such as `OOM`.
    Error(String),
}

impl Reply {
    /// The meaning of an error reply.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match self {
            Self::Error(text) => Some(Fault::of_reply(text)),
            _ => None,
        }
    }

    /// Why this reply cannot be used: the server's error, or a form that the command never returns.
    fn unusable(&self) -> Fault {
        self.fault().unwrap_or_else(|| {
            let text: String = format!("{self:?}").chars().take(100).collect();
            Fault::new(FaultKind::Mismatch, format!("unexpected reply: {text}"))
        })
    }
}

/// The expected form of a reply.
pub(crate) trait FromReply: Sized {
    /// Converts a reply. Returns the part that has another form, if there is one.
    fn read(reply: Reply) -> Result<Self, Reply>;

    /// Converts a reply. An error reply, or a reply of another form, is a fault.
    fn of(reply: Reply) -> Result<Self, Fault> {
        Self::read(reply).map_err(|other| other.unusable())
    }
}

/// Any reply that is not an error.
impl FromReply for Reply {
    fn read(reply: Reply) -> Result<Self, Reply> {
        if reply.fault().is_some() { Err(reply) } else { Ok(reply) }
    }
}

/// The reply `OK`.
impl FromReply for () {
    fn read(reply: Reply) -> Result<Self, Reply> {
        if reply == Reply::Status("OK".to_owned()) { Ok(()) } else { Err(reply) }
    }
}

impl FromReply for Bytes {
    fn read(reply: Reply) -> Result<Self, Reply> {
        if let Reply::Bytes(bytes) = reply { Ok(bytes) } else { Err(reply) }
    }
}

impl FromReply for String {
    fn read(reply: Reply) -> Result<Self, Reply> {
        match reply {
            Reply::Status(text) => Ok(text),
            Reply::Bytes(bytes) => {
                Self::from_utf8(bytes.into()).map_err(|e| Reply::Bytes(e.into_bytes().into()))
            }
            other => Err(other),
        }
    }
}

/// A number, or its digits.
impl FromReply for u64 {
    fn read(reply: Reply) -> Result<Self, Reply> {
        let number = match &reply {
            Reply::Int(number) => Self::try_from(*number).ok(),
            Reply::Bytes(digits) => std::str::from_utf8(digits).ok().and_then(|d| d.parse().ok()),
            _ => None,
        };
        number.ok_or(reply)
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn read(reply: Reply) -> Result<Self, Reply> {
        if reply == Reply::Nil { Ok(None) } else { T::read(reply).map(Some) }
    }
}

impl<T: FromReply> FromReply for Vec<T> {
    fn read(reply: Reply) -> Result<Self, Reply> {
        if let Reply::List(list) = reply {
            list.into_iter().map(T::read).collect()
        } else {
            Err(reply)
        }
    }
}

impl<T: FromReply, const N: usize> FromReply for [T; N] {
    fn read(reply: Reply) -> Result<Self, Reply> {
        let mismatch = |_| Reply::Status(format!("a list whose length is not {N}"));
        Vec::read(reply)?.try_into().map_err(mismatch)
    }
}

impl<A: FromReply, B: FromReply> FromReply for (A, B) {
    fn read(reply: Reply) -> Result<Self, Reply> {
        let [a, b] = <[Reply; 2]>::read(reply)?;
        Ok((A::read(a)?, B::read(b)?))
    }
}

impl<A: FromReply, B: FromReply, C: FromReply> FromReply for (A, B, C) {
    fn read(reply: Reply) -> Result<Self, Reply> {
        let [a, b, c] = <[Reply; 3]>::read(reply)?;
        Ok((A::read(a)?, B::read(b)?, C::read(c)?))
    }
}
