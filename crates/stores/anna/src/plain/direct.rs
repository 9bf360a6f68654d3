//! Finds, reads and restores the values that were written to Anna directly, for backups.
//!
//! Anna cannot list its keys. So a backup looks where a fill does: in the lists of Cloudburst's functions and DAGs (`plain/foreign.rs`),
//! and among the names that calls have used (`plain/used_names.rs`).

use crate::names::{self, LogName};
use crate::objects::string_set;
use crate::plain::{self, PlainObject};
use crate::{AnnaStore, latest_versions, plain::foreign, plain::used_names, together};
use aft_core::Key;
use aft_storage::direct::{DirectKeys, DirectWrite, Role};
use aft_storage::{LatticeType, StorageError};
use aft_wire::lattice::Lattice;

impl AnnaStore {
    pub(crate) async fn list_direct(&self) -> Result<DirectKeys, StorageError> {
        let kv = &*self.kv;
        let mut found = DirectKeys::default();
        for node in string_set(kv.get_newest(names::NODES).await?)? {
            for incarnation in string_set(kv.get_newest(&names::incarnations(&node)).await?)? {
                let log = LogName { node: node.clone(), incarnation };
                let used = used_names::read(kv, &log).await;
                add_list(&mut found, &log.used_names(0), Role::Value, used)?;
            }
        }
        // These lists come last, because they know more about a key than that a call has used it.
        for (list, role) in [(foreign::DAGS, Role::Dag), (foreign::FUNCTIONS, Role::Function)] {
            // Another program may keep something else under this name, which is then no list.
            let listed = kv.get_newest(list).await.map(|set| string_set(set).unwrap_or_default());
            if listed.as_ref().is_ok_and(|listed| !listed.is_empty()) {
                found.keys.insert(list.to_owned(), Role::Index);
            }
            add_list(&mut found, list, role, listed)?;
        }
        Ok(found)
    }

    /// Reads the directly written value of a key, unless a commit hides it.
    pub(crate) async fn read_direct(
        &self,
        name: &str,
        listed_as: Role,
    ) -> Result<Option<DirectWrite>, StorageError> {
        let Some(key) = writable(name) else { return Ok(None) };
        let Some(mut value) = self.kv.get_newest(name).await? else { return Ok(None) };
        // A deletion does not empty a set, and the copy has no deletions that would keep hiding it.
        if !is_direct(&key, &value) || latest_versions::get(&*self.kv, &key).await?.is_some() {
            return Ok(None);
        }
        if let Lattice::Set(members) = &mut value {
            // Replicas return members in any order, but equal sets must give equal records.
            members.sort();
        }
        let role = match (listed_as, value.kind()) {
            (Role::Index, _) => Role::Index,
            (_, LatticeType::Set | LatticeType::OrderedSet) => Role::Set,
            _ if name.starts_with(foreign::CODE_PREFIX) => Role::Function,
            _ => listed_as,
        };
        let payload = value.to_payload();
        Ok(Some(DirectWrite { key: name.to_owned(), role, lattice: value.kind(), payload }))
    }

    /// Writes values to all live replicas, and lists their keys, so that a fill and the next backup find them.
    pub(crate) async fn restore_direct(&self, writes: &[DirectWrite]) -> Result<(), StorageError> {
        together(writes.iter().map(|write| self.restore_one(write))).await?;
        self.foreign.lock().meet();
        self.mark_foreign().await?;
        // During an outage, the step before leaves the list to a later maintenance run, and an import may have none.
        self.used_names.flush(&*self.kv, &self.name).await
    }

    async fn restore_one(&self, write: &DirectWrite) -> Result<(), StorageError> {
        let unsuitable = |why: String| {
            StorageError::Unsuitable(format!("the key {:?} cannot be restored: {why}", write.key))
        };
        writable(&write.key).ok_or_else(|| unsuitable("it is reserved".into()))?;
        let value = Lattice::from_payload(write.lattice, write.payload.clone());
        let value = value.map_err(|error| unsuitable(error.to_string()))?;
        // Cloudburst's own client reads from any one replica.
        match self.kv.put_everywhere(&write.key, value).await {
            Err(StorageError::Unsuitable(why)) => return Err(unsuitable(why)),
            written => written?,
        }
        self.used_names.note(&write.key);
        Ok(())
    }
}

/// Adds the keys of one list. A list that was never written is a new name, for which Anna may have to ask a dead node.
fn add_list(
    found: &mut DirectKeys,
    list: &str,
    role: Role,
    listed: Result<Vec<String>, StorageError>,
) -> Result<(), StorageError> {
    match listed {
        Ok(listed) => found.keys.extend(listed.into_iter().map(|name| (name, role))),
        Err(StorageError::Unconfirmed(_)) => found.unread_lists.push(list.to_owned()),
        Err(error) => return Err(error),
    }
    Ok(())
}

fn writable(name: &str) -> Option<Key> {
    Key::parse(name).ok().filter(plain::may_be_written)
}

/// Whether the contents of a plain key belong into a copy as a direct write.
fn is_direct(key: &Key, value: &Lattice) -> bool {
    let Lattice::Lww { value: bytes, .. } = value else { return true };
    // A future that is no commit never expires, so each copy would carry all of them into the next Anna.
    if bytes.is_empty() || key.is_future() {
        return false;
    }
    matches!(plain::found(key, value.clone()), PlainObject::Value(found) if !found.published)
}
