//! Asks sentinels for the master: for each new connection, and all the time, because a planned failover breaks no connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, RedisConnectionInfo,
    RedisResult, Role,
};

use super::watched::Watched;

/// Time between two questions. The former master takes commits for about this long after a sentinel has named the new one.
const ASKED_EACH: Duration = Duration::from_millis(100);
/// Time after which a sentinel that does not answer is replaced by another one.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Host and port.
type Place = (String, u16);

/// What the sentinels have said about one master.
pub(super) struct Sentinels {
    /// The name of the master.
    pub master: String,
    /// The sentinel that has answered last. Sentinels learn of a failover one after the other, so only one is asked.
    asked: Mutex<Option<MultiplexedConnection>>,
    /// The servers to which connections were made since the master has moved.
    connected: Mutex<BTreeSet<Place>>,
}

impl Sentinels {
    pub fn of(master: &str) -> Self {
        Self { master: master.to_owned(), asked: Mutex::default(), connected: Mutex::default() }
    }

    /// Connects to the master that one sentinel names. User, password and database of the address are those of the master.
    pub async fn connect_through(
        &self,
        sentinel: &ConnectionInfo,
        config: &AsyncConnectionConfig,
        limit: Duration,
    ) -> RedisResult<Watched> {
        let (asked, place) = self.log_in_and_ask(sentinel, config).await?;
        let master = sentinel.clone().set_addr(moved_to(sentinel.addr(), place.clone()));
        let mut master = Watched::open(&master, config, limit).await?;
        let role = redis::cmd("ROLE").query_async(&mut master.connection).await?;
        if !matches!(role, Role::Primary { .. }) {
            return Err((ErrorKind::Io, "the server that the sentinel names is no master").into());
        }
        *self.asked.lock() = Some(asked);
        self.connected.lock().insert(place);
        Ok(master)
    }

    /// The address of the master, with the login of the sentinels' addresses.
    pub async fn master_of(&self, sentinels: &[ConnectionInfo]) -> RedisResult<ConnectionInfo> {
        let place = self.ask_any(sentinels).await?;
        Ok(sentinels[0].clone().set_addr(moved_to(sentinels[0].addr(), place)))
    }

    /// Returns when a sentinel names another master than one to which a connection was made.
    pub async fn master_moves(&self, sentinels: &[ConnectionInfo]) {
        let mut is_failing = false;
        loop {
            tokio::time::sleep(ASKED_EACH).await;
            let answer = self.ask_any(sentinels).await;
            let was_failing = std::mem::replace(&mut is_failing, answer.is_err());
            match answer {
                Ok(named) if self.has_left_others(&named) => return,
                Ok(_) => {}
                Err(error) => {
                    if !was_failing {
                        tracing::warn!(
                            event = "redis.sentinels_away",
                            "no sentinel names the master, so a planned failover would go unnoticed: {error}"
                        );
                    }
                    tokio::time::sleep(ANSWERS_WITHIN).await;
                }
            }
        }
    }

    /// Whether connections lead to other servers than `named`. The caller then replaces all connections.
    fn has_left_others(&self, named: &Place) -> bool {
        let mut connected = self.connected.lock();
        let has_moved = connected.iter().any(|place| place != named);
        if has_moved {
            connected.clear();
        }
        has_moved
    }

    /// Asks the sentinel that has answered last, or else all of them.
    async fn ask_any(&self, sentinels: &[ConnectionInfo]) -> RedisResult<Place> {
        let last = self.asked.lock().clone();
        if let Some(mut last) = last
            && let Ok(Ok(place)) = tokio::time::timeout(ANSWERS_WITHIN, self.ask(&mut last)).await
        {
            return Ok(place);
        }
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(ANSWERS_WITHIN))
            .set_response_timeout(Some(ANSWERS_WITHIN));
        let mut questions = Vec::new();
        for sentinel in sentinels {
            questions.push(Box::pin(self.log_in_and_ask(sentinel, &config)));
        }
        let ((asked, place), _) = select_ok(questions).await?;
        *self.asked.lock() = Some(asked);
        Ok(place)
    }

    /// A sentinel gets the master's user and password only if it asks for a login, because a sentinel without a password refuses
    /// one. Many sentinels have the master's password, but not its users.
    async fn log_in_and_ask(
        &self,
        sentinel: &ConnectionInfo,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<(MultiplexedConnection, Place)> {
        let ask_as = |login: RedisConnectionInfo| async move {
            let mut connection =
                connect(sentinel.clone().set_redis_settings(login), config).await?;
            let place = self.ask(&mut connection).await?;
            RedisResult::Ok((connection, place))
        };
        let given = sentinel.redis_settings();
        let anonymous = ask_as(RedisConnectionInfo::default()).await;
        let wants_login =
            anonymous.as_ref().is_err_and(|e| matches!(e.code(), Some("NOAUTH" | "NOPERM")));
        let Some(password) = given.password().filter(|_| wants_login) else { return anonymous };
        let login = RedisConnectionInfo::default().set_password(password);
        if let Some(user) = given.username()
            && let Ok(answer) = ask_as(login.clone().set_username(user)).await
        {
            return Ok(answer);
        }
        ask_as(login).await
    }

    /// `SENTINEL MASTERS` would name the former master until all replicas follow the new one. It serves only users that have no
    /// other permission.
    async fn ask(&self, sentinel: &mut MultiplexedConnection) -> RedisResult<Place> {
        let mut question = redis::cmd("SENTINEL");
        question.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.master);
        let named: Option<Place> = match question.query_async(sentinel).await {
            Err(error) if error.code() == Some("NOPERM") => self.find_in_list(sentinel).await?,
            named => named?,
        };
        let why = "the sentinel watches no master of this name";
        named.ok_or_else(|| {
            (ErrorKind::MasterNameNotFoundBySentinel, why, self.master.clone()).into()
        })
    }

    async fn find_in_list(
        &self,
        sentinel: &mut MultiplexedConnection,
    ) -> RedisResult<Option<Place>> {
        let masters: Vec<BTreeMap<String, String>> =
            redis::cmd("SENTINEL").arg("MASTERS").query_async(sentinel).await?;
        let found = masters.iter().find(|fields| fields.get("name") == Some(&self.master));
        Ok(found.and_then(|fields| {
            Some((fields.get("ip")?.clone(), fields.get("port")?.parse().ok()?))
        }))
    }
}

async fn connect(
    server: ConnectionInfo,
    config: &AsyncConnectionConfig,
) -> RedisResult<MultiplexedConnection> {
    Client::open(server)?.get_multiplexed_async_connection_with_config(config).await
}

/// The address of another server, with the same kind of transport.
fn moved_to(address: &ConnectionAddr, place: Place) -> ConnectionAddr {
    let mut address = address.clone();
    match &mut address {
        ConnectionAddr::TcpTls { host, port, .. } => (*host, *port) = place,
        other => *other = ConnectionAddr::Tcp(place.0, place.1),
    }
    address
}
