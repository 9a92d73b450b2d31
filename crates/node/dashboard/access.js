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
  useState,
} from "./parts.js";
import { ConfirmRules } from "./preview.js";

const USER_DEFAULTS = { name: "", password: "", groups: "" };
const RULE_DEFAULTS = { who: "", permission: "allow", actions: "publish subscribe", topics: "" };
const LAST_USER =
  "This is the last user: unless auth.password_file, auth.jwt or auth.http is set, credentials " +
  "are then no longer checked where anonymous access is allowed.";

const words = (text) => text.split(/[\s,]+/).filter(Boolean);

/** Renders a `form` from `useForm`. `fields(form)` renders its inputs. */
function AddForm({ label, form, fields }) {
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

/** Shows the `text` for the latest change to a user, with the `warnings` that limit it. */
function UserOutcome({ text, warnings = [] }) {
  const limit = warnings.length > 0 ? ", but the change may not apply to every login" : "";
  const show = ({ message, nodes }) => {
    const where = nodes.length > 0 && ` (node${nodes.length > 1 ? "s" : ""} ${nodes.join(", ")})`;
    return html`<p class="health warn" role="alert">Warning: ${message}${where}</p>`;
  };
  return html`<p role="status">${text && `${text}${limit}.`}</p>
    ${warnings.map(show)}`;
}

function Users({ role }) {
  const list = usePaged("users");
  const { data, error, refresh } = list;
  const [outcome, setOutcome] = useState({});
  const change = async (text, method, path, body) => {
    setOutcome({});
    const { warnings } = await request(method, path, { body });
    setOutcome({ text, warnings });
    refresh();
  };
  const form = useForm(USER_DEFAULTS, async ({ name, password, groups }) => {
    const users = [{ name, password, groups: words(groups) }];
    await change(`Added user ${name}`, "POST", "users", { users });
    form.resetValues();
  });
  const isLast = data?.users.length === 1 && !data.next_cursor && list.cursors.length === 0;
  const consequence = isLast ? LAST_USER : "";
  // The key closes an open dialog when another user moves into its row.
  const remove = (name) => html`<${Action}
    key=${name}
    name="Remove"
    danger
    confirmation=${`Remove user ${name} and close its connections? ${consequence}`}
    run=${() => change(`Removed user ${name}`, "DELETE", `users/${encodeURIComponent(name)}`)}
  />`;
  const head = ["Username", "Groups", ""];
  const rows = (data?.users ?? []).map(({ name, groups }) => [
    name,
    groups.join(", "),
    role === "admin" && remove(name),
  ]);
  const empty = "No users are stored in the cluster.";
  return html`<h2>Users</h2>
    <p>Users in a node's local password file take precedence, and are not listed here.</p>
    <${ErrorMessage} error=${error} />
    ${data && html`<${Table} label="Users" head=${head} rows=${rows} empty=${empty} />`}
    ${(list.cursors.length > 0 || data?.next_cursor) && html`<${Pager} list=${list} />`}
    <${UserOutcome} text=${outcome.text} warnings=${outcome.warnings} />
    ${role === "admin" && html`<${AddForm} label="Add user" form=${form} fields=${userFields} />`}`;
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

/** Returns the applies-to, permission, actions and topics of a rule. */
const partsOf = ({ who, allow, deny, topics }) => [
  who,
  deny ? "deny" : "allow",
  (deny ?? allow).join(", "),
  topics,
];
const areEqual = (some, others) =>
  JSON.stringify(some.map(partsOf)) === JSON.stringify(others.map(partsOf));

function describeRule(rule) {
  const [who, permission, actions, topics] = partsOf(rule);
  return `${permission} ${actions} on ${topics.join(" ")} for ${who}`;
}

function ruleRow(rule, action) {
  const [who, permission, actions, topics] = partsOf(rule);
  return [who, permission, actions, topics.map((topic) => html`<code>${topic}</code> `), action];
}

function RuleTable({ data, remove }) {
  const head = ["Applies to", "Permission", "Actions", "Topics", ""];
  const rows = [
    ...data.configured.map((rule) =>
      ruleRow(rule, html`<span class="muted">from the configuration</span>`),
    ),
    ...data.rules.map((rule, index) => ruleRow(rule, remove?.(rule, index))),
  ];
  const [policy, empty] = data.denies_by_default
    ? ["Anything that no rule allows is denied.", "No client can publish or subscribe."]
    : [
        "Without rules, everything is allowed. With rules, anything that none allows is denied.",
        "Any client that can connect has access to all topics.",
      ];
  return html`<p>The first matching rule applies. ${policy}</p>
    <${Table} label="ACL rules" head=${head} rows=${rows} empty=${`No ACL rules. ${empty}`} />`;
}

function Rules({ role }) {
  const { data, error, refresh } = usePolled("rules");
  const [pending, setPending] = useState();
  const [last, setLast] = useState();
  // A change keeps the rules that it was made from, because polling continues behind its dialog.
  const propose = (change) => setPending({ ...change, current: data });
  const form = useForm(RULE_DEFAULTS, ({ who, permission, actions, topics }) => {
    const rule = { who, [permission]: words(actions), topics: words(topics) };
    propose({
      name: "Add rule",
      summary: `Add the rule "${describeRule(rule)}"?`,
      result: "Rule added.",
      rules: [...data.rules, rule],
      done: form.resetValues,
    });
  });
  const remove = (rule, index) => {
    const isConfigured = data.configured.some((other) => areEqual([other], [rule]));
    const limit = isConfigured ? " It still applies, because it is also in the configuration." : "";
    const click = () =>
      propose({
        name: "Remove rule",
        summary: `Remove the rule "${describeRule(rule)}"?${limit}`,
        result: `Rule removed.${limit}`,
        rules: data.rules.filter((_, other) => other !== index),
      });
    return html`<button type="button" class="danger" onClick=${click}>Remove</button>`;
  };
  const undo = () =>
    propose({
      name: "Undo",
      summary: "Restore the ACL rules from before the last change?",
      result: "Change undone.",
      rules: last.current.rules,
      isUndo: true,
    });
  const applied = () => {
    pending.done?.();
    setLast(pending);
    refresh();
  };
  // After a change by another administrator, an undo would revert that one too.
  const mayUndo = last && !last.isUndo && data && areEqual(data.rules, last.rules);
  const isAdmin = role === "admin";
  const closed = () => setPending(undefined);
  return html`<h2>ACL rules</h2>
    <${ErrorMessage} error=${error} />
    ${data && html`<${RuleTable} data=${data} remove=${isAdmin ? remove : undefined} />`}
    <div class="buttons">
      <span role="status">${last?.result}</span>
      ${mayUndo && html`<button type="button" onClick=${undo}>Undo</button>`}
    </div>
    ${data && isAdmin && html`<${AddForm} label="Add rule" form=${form} fields=${ruleFields} />`}
    ${pending && html`<${ConfirmRules} change=${pending} applied=${applied} closed=${closed} />`}`;
}

export function Access({ role }) {
  return html`<${Users} role=${role} />
    <${Rules} role=${role} />`;
}
