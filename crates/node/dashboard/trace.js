// Where a message is: its steps on all nodes.

import { ask } from "./api.js";
import { Action, Problem, Table, html, usePolled, useState } from "./parts.js";

const MINUTES = [1, 5, 30];

function Steps({ id }) {
  const { data, error } = usePolled(`trace/${id}`, 1000);
  const rows = (data?.steps ?? []).map((step) => [
    step.at.slice(11, 23),
    step.node,
    html`<span class=${["refused", "dropped"].includes(step.step) ? "bad" : ""}>${step.step}</span>`,
    html`<a href=${`#/clients/${encodeURIComponent(step.client_id)}`}>${step.client_id}</a>`,
    html`<code>${step.topic}</code>`,
    step.packet_id ?? "",
    step.detail,
  ]);
  const head = ["At", "Node", "Step", "Client", "Topic", "Packet", ""];
  return html`<${Problem} error=${error} />
    ${data && html`<${Table} label="Steps" head=${head} rows=${rows} empty="No message has come by yet." />`}`;
}

export function Trace({ role }) {
  const [by, setBy] = useState("topic");
  const [text, setText] = useState("");
  const [minutes, setMinutes] = useState(5);
  const [state, setState] = useState({});
  const start = async (event) => {
    event.preventDefault();
    try {
      const { id } = await ask("POST", "trace", { body: { [by]: text, for_s: minutes * 60 } });
      setState({ id });
    } catch (error) {
      setState({ error });
    }
  };
  const stop = () => ask("DELETE", `trace/${state.id}`);
  return html`<h2>Where is my message?</h2>
    <p>From now on all nodes note each step of these messages: received, stored, sent, acknowledged, or why not.</p>
    ${role === "viewer"
      ? html`<p class="quiet">This needs the role operator.</p>`
      : html`<form class="search" onSubmit=${start}>
          <label
            >Look for
            <select value=${by} onChange=${(event) => setBy(event.target.value)}>
              <option value="topic">messages on topics</option>
              <option value="client">messages of a client</option>
            </select>
          </label>
          <label
            >${by === "topic" ? "Topic filter" : "Client"}
            <input required value=${text} onInput=${(event) => setText(event.target.value)} />
          </label>
          <label
            >For
            <select value=${minutes} onChange=${(event) => setMinutes(Number(event.target.value))}>
              ${MINUTES.map((minutes) => html`<option value=${minutes}>${minutes} min</option>`)}
            </select>
          </label>
          <button class="main">Start</button>
        </form>`}
    <${Problem} error=${state.error} />
    ${!state.id && html`<p class="quiet">Nothing is looked for.</p>`}
    ${state.id &&
    html`<div class="buttons"><${Action} name="Stop" run=${stop} done=${() => setState({})} /></div>
      <${Steps} id=${state.id} />`}`;
}
