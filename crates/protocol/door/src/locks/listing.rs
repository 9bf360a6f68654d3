//! Shows locks to operators. Nothing here writes.

use super::{Name, RECORD, change};
use crate::failure::invalid;
use crate::records::Lock;
use crate::task::Task;
use aft_api::reserved::LOCKS;
use aft_api::v1::{self, Failure, StepResult};
use aft_core::{Key, KeyRange};

/// The most records that one request reads of one prefix.
const PAGE: usize = 100;

pub(super) async fn list_locks(task: &Task, asked: &v1::Locks) -> Result<StepResult, Failure> {
    task.refresh().await?;
    // An operator may look at the locks just because a clock is wrong.
    let now_ns = change::time(task).await.map_or_else(|_| task.now().wall_ns, |(at_ns, _)| at_ns);
    if asked.name.is_empty() {
        return page(task, &asked.start_after, now_ns).await;
    }
    let name = Name::of(asked.name.clone())?;
    task.caller.may_read(&name.text)?;
    let lock = Lock::of(&task.get_one(None, name.record).await?);
    Ok(StepResult { locks: vec![lock.status(name.text, now_ns)], ..StepResult::default() })
}

/// The listing keeps to the names that the caller may read, because its cursor is a name.
async fn page(task: &Task, start_after: &str, now_ns: u64) -> Result<StepResult, Failure> {
    let folder = [LOCKS, RECORD].concat();
    let name_of = |key: &Key| key.as_str().strip_prefix(&folder).unwrap_or_default().to_owned();
    let after = Key::parse(&[&folder, start_after].concat());
    let after = after.map_err(|why| invalid("start_after", why))?;
    let mut result = StepResult::default();
    for start in task.caller.readable_below("") {
        let after = match start_after.starts_with(&start) {
            true => Some(after.clone()),
            false if start_after < start.as_str() => None,
            false => continue,
        };
        let range = KeyRange { prefix: [&folder, start.as_str()].concat(), after, up_to: None };
        let (records, next) = task.scan(None, range, PAGE, true).await?;
        let locks = records.iter().map(|(key, read)| Lock::of(read).status(name_of(key), now_ns));
        result.locks.extend(locks.filter(|lock| lock.token != 0 || lock.waiters > 0));
        if let Some(next) = next {
            result.next = name_of(&next);
            break;
        }
    }
    Ok(result)
}
