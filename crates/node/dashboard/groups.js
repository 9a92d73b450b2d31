// The shared subscriptions and their declarations, for the Activity view.

import { query, request } from "./api.js";
import {
  Action,
  AddForm,
  ClientLink,
  count,
  duration,
  ErrorMessage,
  html,
  Pager,
  plural,
  Table,
  useForm,
  usePaged,
} from "./parts.js";

const DEFAULTS = {
  filter: "",
  max_messages: "",
  max_bytes: "",
  dead_letter_topic: "",
  max_deliveries: "",
};
const HEAD = ["Group", "Messages", "Oldest", "Connected", "Stalled", "Declaration", ""];

/** Declares a group with the texts of a form, of which empty ones are omitted. */
function declare(values) {
  const number = (name) => (values[name] ? Number(values[name]) : undefined);
  const body = {
    filter: values.filter,
    max_messages: number("max_messages"),
    max_bytes: number("max_bytes"),
    dead_letter_topic: values.dead_letter_topic || undefined,
    max_deliveries: number("max_deliveries"),
  };
  return request("POST", "groups", { body });
}

/** Renders the inputs of a declaration. `bind(name)` returns the properties of one. */
function settings(bind) {
  return html`<label>Max messages <input type="number" min="1" ...${bind("max_messages")} /></label>
    <label>Max bytes <input type="number" min="1" ...${bind("max_bytes")} /></label>
    <label>
      Dead-letter topic <input placeholder="dead/jobs" ...${bind("dead_letter_topic")} />
    </label>
    <label>
      Max deliveries <input type="number" min="1" placeholder="20" ...${bind("max_deliveries")} />
    </label>`;
}

function newFields({ values, set }) {
  const bind = (name) => ({ value: values[name], onInput: set(name) });
  return html`<label>
      Group filter <input required placeholder="$share/workers/jobs/#" ...${bind("filter")} />
    </label>
    ${settings(bind)}`;
}

function describe({ declared, dead_letter_topic: topic, max_deliveries: deliveries }) {
  if (!declared) {
    return html`<span class="muted">none</span>`;
  }
  const parts = [
    declared.max_messages && `up to ${plural(declared.max_messages, "message")}`,
    declared.max_bytes && `up to ${plural(declared.max_bytes, "byte")}`,
    topic && `to ${topic} after ${plural(deliveries, "failure")}`,
  ];
  return parts.filter(Boolean).join("; ") || "default limits";
}

function Actions({ group, done }) {
  const current = { ...group, ...group.declared };
  const change = html`<${Action}
    name=${group.declared ? "Change" : "Declare"}
    confirmation=${`Declare ${group.filter}? It keeps its queue while it has no members.`}
    fields=${settings((name) => ({ name, defaultValue: current[name] ?? "" }))}
    run=${(values) => declare({ ...values, filter: group.filter })}
    done=${done}
  />`;
  const remove = html`<${Action}
    name="Remove"
    danger
    confirmation=${
      `Remove the declaration of ${group.filter}? Once it has no members, its ` +
      `remaining messages are dropped. It has ${plural(group.messages, "message")} now.`
    }
    run=${() => request("DELETE", `groups?${query({ filter: group.filter })}`)}
    done=${done}
  />`;
  return [change, group.declared && remove];
}

export function Groups({ role }) {
  const list = usePaged("groups");
  const { data, error, refresh } = list;
  const form = useForm(DEFAULTS, async (values) => {
    await declare(values);
    form.resetValues();
    refresh();
    return `Declared ${values.filter}.`;
  });
  const stalled = ({ client_id: id, state }) =>
    state === "stalled" && html`<${ClientLink} id=${id} />${" "}`;
  const rows = (data?.groups ?? []).map((group) => [
    html`<code>${group.filter}</code>`,
    count(group.messages),
    duration(group.oldest_age_s),
    group.members_connected,
    group.members.map(stalled),
    describe(group),
    role === "admin" && html`<${Actions} group=${group} done=${refresh} />`,
  ]);
  const keys = data?.groups.map((group) => group.filter);
  return html`<h2>Shared subscriptions</h2>
    <${ErrorMessage} error=${error} />
    ${data && html`<${Table} label="Shared subscriptions" head=${HEAD} rows=${rows} keys=${keys} />`}
    ${(list.cursors.length > 0 || data?.next_cursor) && html`<${Pager} list=${list} />`}
    ${role === "admin" && html`<${AddForm} label="Declare group" form=${form} fields=${newFields} />`}`;
}
