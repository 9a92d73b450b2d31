// The Access view: the users and ACL rules that are stored in the cluster.

import { request } from "./api.js";
import {
  Action,
  ErrorMessage,
  FormStatus,
  html,
  Pager,
  Table,
  useForm,
  usePaged,
  usePolled,
} from "./parts.js";

const USER_DEFAULTS = { name: "", password: "", groups: "" };
const RULE_DEFAULTS = { who: "", permission: "allow", actions: "publish subscribe", topics: "" };

const words = (text) => text.split(/[\s,]+/).filter(Boolean);

/** A form that calls `run(values)` and then resets itself. `fields(form)` renders its inputs. */
function AddForm({ label, defaults, fields, run, done }) {
  const form = useForm(defaults, async (values) => {
    await run(values);
    form.resetValues();
    done();
    return "Saved on all nodes.";
  });
  return html`<form class="card" aria-label=${label} onSubmit=${form.submit}>
    ${fields(form)}
    <div class="buttons"><button class="primary">${label}</button></div>
    <${FormStatus} form=${form} />
  </form>`;
}

function userFields({ values, set }) {
  return html`<label>Username <input required value=${values.name} onInput=${set("name")} /></label>
    <label>
      Password
      <input
        required
        type="password"
        autocomplete="new-password"
        value=${values.password}
        onInput=${set("password")}
      />
    </label>
    <label>
      Groups
      <input placeholder="operators" value=${values.groups} onInput=${set("groups")} />
    </label>`;
}

function Users({ role }) {
  const list = usePaged("users");
  const { data, error, refresh } = list;
  const add = ({ name, password, groups }) =>
    request("POST", "users", { body: { users: [{ name, password, groups: words(groups) }] } });
  const remove = (name) => html`<${Action}
    name="Remove"
    danger
    confirmation=${`Remove user ${name}? Its clients will be disconnected and cannot reconnect.`}
    run=${() => request("DELETE", `users/${encodeURIComponent(name)}`)}
    done=${refresh}
  />`;
  const head = ["Username", "Groups", ""];
  const rows = (data?.users ?? []).map(({ name, groups }) => [
    name,
    groups.join(", "),
    role === "admin" && remove(name),
  ]);
  const empty = "No users are stored in the cluster.";
  const form = html`<${AddForm}
    label="Add user"
    defaults=${USER_DEFAULTS}
    fields=${userFields}
    run=${add}
    done=${refresh}
  />`;
  return html`<h2>Users</h2>
    <p>Users in a node's local password file take precedence, and are not listed here.</p>
    <${ErrorMessage} error=${error} />
    ${data && html`<${Table} label="Users" head=${head} rows=${rows} empty=${empty} />`}
    ${(list.cursors.length > 0 || data?.next_cursor) && html`<${Pager} list=${list} />`}
    ${role === "admin" && form}`;
}

function ruleFields({ values, set }) {
  return html`<label>
      Applies to
      <input
        required
        placeholder="user:sensor-*, group:operators, anonymous or all"
        value=${values.who}
        onInput=${set("who")}
      />
    </label>
    <label>
      Permission
      <select value=${values.permission} onChange=${set("permission")}>
        <option value="allow">Allow</option>
        <option value="deny">Deny</option>
      </select>
    </label>
    <label>
      Actions
      <select value=${values.actions} onChange=${set("actions")}>
        <option value="publish subscribe">Publish and subscribe</option>
        <option value="publish">Publish</option>
        <option value="subscribe">Subscribe</option>
      </select>
    </label>
    <label>
      Topics
      <input required placeholder="sensors/%u/#" value=${values.topics} onInput=${set("topics")} />
    </label>`;
}

function Rules({ role }) {
  const { data, error, refresh } = usePolled("rules");
  const save = (rules) => request("PUT", "rules", { body: { rules, version: data.version } });
  const add = ({ who, permission, actions, topics }) =>
    save([...data.rules, { who, [permission]: words(actions), topics: words(topics) }]);
  const remove = (index) => html`<${Action}
    name="Remove"
    danger
    confirmation="Remove this rule? This immediately affects connected clients on all nodes."
    run=${() => save(data.rules.filter((_, other) => other !== index))}
    done=${refresh}
  />`;
  const row = (rule, action) => [
    rule.who,
    rule.deny ? "deny" : "allow",
    (rule.deny ?? rule.allow).join(", "),
    rule.topics.map((topic) => html`<code>${topic}</code> `),
    action,
  ];
  const head = ["Applies to", "Permission", "Actions", "Topics", ""];
  const rows = [
    ...(data?.configured ?? []).map((rule) =>
      row(rule, html`<span class="muted">from the configuration</span>`),
    ),
    ...(data?.rules ?? []).map((rule, index) => row(rule, role === "admin" && remove(index))),
  ];
  const empty = "No ACL rules. Any client that can connect has access to all topics.";
  const form = html`<${AddForm}
    label="Add rule"
    defaults=${RULE_DEFAULTS}
    fields=${ruleFields}
    run=${add}
    done=${refresh}
  />`;
  return html`<h2>ACL rules</h2>
    <p>The first matching rule applies. Once a rule exists, access is denied by default.</p>
    <${ErrorMessage} error=${error} />
    ${data && html`<${Table} label="ACL rules" head=${head} rows=${rows} empty=${empty} />`}
    ${data && role === "admin" && form}`;
}

export function Access({ role }) {
  return html`<${Users} role=${role} />
    <${Rules} role=${role} />`;
}
