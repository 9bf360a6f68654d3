// Looks up a key or a transaction id. The answers have no values.

function authorization() {
  const token = sessionStorage.getItem("aft-token");
  return token ? { Authorization: `Bearer ${token}` } : {};
}

const time = (ns) => new Date(ns / 1e6).toISOString();
const listed = (names, count) => names.join(", ") + (count > names.length ? `, and ${count - names.length} more` : "");

function versionsOf({ versions, in_store, store_error }) {
  const isNew = in_store && !versions.some((known) => known.attempt === in_store.attempt);
  const rows = [...versions, ...(isNew ? [in_store] : [])].sort((a, b) => b.timestamp_ns - a.timestamp_ns);
  return table(rows, store_error ?? "No transaction has written this key, or its deletion has left the store.", [
    ["Version", "", (row) => `${row.deleted ? "deleted" : "written"} ${time(row.timestamp_ns)}`],
    ["Attempt", "name", (row) => row.attempt],
    ["Node", "name", (row) => row.written_by],
    ["Expires", "", (row) => (row.expires_ns ? time(row.expires_ns) : NOTHING)],
    ["Together with", "prose", (row) => listed(row.written_with, row.other_keys) || NOTHING],
  ]);
}

function outcomeOf({ commit, is_aborted, store_error }) {
  const none = is_aborted
    ? "Aborted: nothing has taken effect. Send the request again under the same id."
    : "No outcome: the id has not committed yet, wrote nothing, or is older than the retry window.";
  return table(commit ? [commit] : [], store_error ?? none, [
    ["Outcome", "", (row) => `committed ${time(row.timestamp_ns)}`],
    ["Attempt", "name", (row) => row.attempt],
    ["Node", "name", (row) => row.written_by],
    ["Keys", "prose", (row) => listed(row.keys, row.key_count) || NOTHING],
  ]);
}

/** Lets a form ask the daemon. The names of its fields are those of the query. */
function connectLookup(id, path, describe) {
  const [form, found] = [id, "found"].map((name) => document.getElementById(name));
  form.onsubmit = async (event) => {
    event.preventDefault();
    const query = new URLSearchParams([...new FormData(form)].filter(([, text]) => text));
    try {
      const response = await fetch(`${path}?${query}`, { headers: authorization() });
      found.replaceChildren(response.ok ? describe(await response.json()) : await response.text());
    } catch {
      found.replaceChildren("The daemon does not answer.");
    }
  };
}

connectLookup("lookup-key", "explain", versionsOf);
connectLookup("lookup-id", "outcome", outcomeOf);
