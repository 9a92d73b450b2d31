// Users and rules that the cluster keeps.

import { ask, query } from "./api.js";
import { Action, Problem, Table, html, usePolled, useState } from "./parts.js";

const PAGE = 50;
const words = (text) => text.split(/[\s,]+/).filter(Boolean);

/** A form that carries out `run(values)`, and is empty afterwards. `children(values, set)`: what is in it. */
function Form({ label, first, run, done, children }) {
  const [values, setValues] = useState(first);
  const [state, setState] = useState({});
  const set = (name) => (event) => setValues({ ...values, [name]: event.target.value });
  const submit = async (event) => {
    event.preventDefault();
    try {
      await run(values);
      setValues(first);
      setState({ text: "Done, on all nodes." });
      done();
    } catch (error) {
      setState({ error });
    }
  };
  return html`<form class="card" aria-label=${label} onSubmit=${submit}>
    ${children(values, set)}
    <div class="buttons"><button class="main">${label}</button></div>
    <p role="status">${state.text}</p>
    <${Problem} error=${state.error} />
  </form>`;
}

function Users({ role }) {
  const [cursors, setCursors] = useState([]);
  const { data, error, refresh } = usePolled(`users?${query({ limit: PAGE, cursor: cursors.at(-1) })}`);
  const add = ({ name, password, groups }) =>
    ask("POST", "users", { body: { users: [{ name, password, groups: words(groups) }] } });
  const remove = (name) => () => ask("DELETE", `users/${encodeURIComponent(name)}`);
  const question = (name) => `${name} is disconnected on all nodes, and cannot log in any more.`;
  const rows = (data?.users ?? []).map(({ name, groups }) => [
    name,
    groups.join(", "),
    role === "admin" &&
      html`<${Action} name="Remove" danger question=${question(name)} run=${remove(name)} done=${refresh} />`,
  ]);
  return html`<h2>Users</h2>
    <p>Each node may also have users in a file of its own, which come first.</p>
    <${Problem} error=${error} />
    ${data && html`<${Table} label="Users" head=${["Name", "Groups", ""]} rows=${rows} empty="The cluster keeps no user." />`}
    ${(cursors.length > 0 || data?.next_cursor) &&
    html`<div class="buttons">
      <button type="button" disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous</button>
      <button type="button" disabled=${!data?.next_cursor} onClick=${() => setCursors([...cursors, data.next_cursor])}>
        Next
      </button>
    </div>`}
    ${role === "admin" &&
    html`<${Form} label="Add user" first=${{ name: "", password: "", groups: "" }} run=${add} done=${refresh}>
      ${(values, set) =>
        html`<label>Name <input required value=${values.name} onInput=${set("name")} /></label>
          <label
            >Password
            <input required type="password" autocomplete="new-password" value=${values.password} onInput=${set("password")} />
          </label>
          <label>Groups <input placeholder="operators" value=${values.groups} onInput=${set("groups")} /></label>`}
    <//>`}`;
}

const RULE = { who: "", permission: "allow", actions: "publish subscribe", topics: "" };

function Rules({ role }) {
  const { data, error, refresh } = usePolled("rules");
  const put = (rules) => ask("PUT", "rules", { body: { rules, version: data.version } });
  const add = ({ who, permission, actions, topics }) =>
    put([...data.rules, { who, [permission]: words(actions), topics: words(topics) }]);
  const row = (rule, action) => [
    rule.who,
    rule.deny ? "may not" : "may",
    (rule.deny ?? rule.allow).join(", "),
    rule.topics.map((topic) => html`<code>${topic}</code> `),
    action,
  ];
  const remove = (place) => () => put(data.rules.filter((_, other) => other !== place));
  const question = "It ends on all nodes at once, also for connected clients.";
  const rows = [
    ...(data?.configured ?? []).map((rule) => row(rule, html`<span class="quiet">in the configuration</span>`)),
    ...(data?.rules ?? []).map((rule, place) =>
      row(
        rule,
        role === "admin" &&
          html`<${Action} name="Remove" danger question=${question} run=${remove(place)} done=${refresh} />`,
      ),
    ),
  ];
  return html`<h2>Rules</h2>
    <p>The first that matches decides. With one or more, what none allows is denied.</p>
    <${Problem} error=${error} />
    ${data &&
    html`<${Table}
      label="Rules"
      head=${["Who", "", "What", "Topics", ""]}
      rows=${rows}
      empty="There is no rule: who is let in may do everything."
    />`}
    ${data &&
    role === "admin" &&
    html`<${Form} label="Add rule" first=${RULE} run=${add} done=${refresh}>
      ${(values, set) =>
        html`<label
            >Who <input required placeholder="user:sensor-*, group:operators, anonymous or all" value=${values.who} onInput=${set("who")} />
          </label>
          <label
            >May they?
            <select value=${values.permission} onChange=${set("permission")}>
              <option value="allow">they may</option>
              <option value="deny">they may not</option>
            </select>
          </label>
          <label
            >What
            <select value=${values.actions} onChange=${set("actions")}>
              <option value="publish subscribe">publish and subscribe</option>
              <option value="publish">publish</option>
              <option value="subscribe">subscribe</option>
            </select>
          </label>
          <label>Topics <input required placeholder="sensors/%u/#" value=${values.topics} onInput=${set("topics")} /></label>`}
    <//>`}`;
}

export function Access({ role }) {
  return html`<${Users} role=${role} />
    <${Rules} role=${role} />`;
}
