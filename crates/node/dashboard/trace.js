// The Trace view: follows messages through all nodes.

import { request } from "./api.js";
import {
  Action,
  ClientLink,
  displayName,
  ErrorMessage,
  html,
  Table,
  useForm,
  useParameter,
  usePolled,
} from "./parts.js";

const DURATIONS_MINUTES = [1, 5, 30];
const FAILED_STEPS = ["refused", "dropped"];

function Steps({ id }) {
  const { data, error } = usePolled(`trace/${encodeURIComponent(id)}`, 1000);
  const head = ["Time", "Node", "Step", "Client ID", "Topic", "Packet ID", "Details"];
  const rows = (data?.steps ?? []).map((step) => [
    step.at.slice(11, 23),
    step.node,
    html`<span class=${FAILED_STEPS.includes(step.step) ? "bad" : ""}>
      ${displayName(step.step)}
    </span>`,
    html`<${ClientLink} id=${step.client_id} />`,
    html`<code>${step.topic}</code>`,
    step.packet_id ?? "",
    step.detail,
  ]);
  const empty = "No messages traced yet.";
  return html`<${ErrorMessage} error=${error} />
    ${data && html`<${Table} label="Trace steps" head=${head} rows=${rows} empty=${empty} />`}`;
}

function TraceForm({ form: { values, set, submit } }) {
  const option = (minutes) => html`<option value=${minutes}>${minutes} min</option>`;
  return html`<form class="search" onSubmit=${submit}>
    <label>
      Trace by
      <select value=${values.by} onChange=${set("by")}>
        <option value="topic">Topic</option>
        <option value="client">Client</option>
      </select>
    </label>
    <label>
      ${values.by === "topic" ? "Topic filter" : "Client ID"}
      <input required value=${values.target} onInput=${set("target")} />
    </label>
    <label>
      Duration
      <select value=${values.minutes} onChange=${set("minutes")}>
        ${DURATIONS_MINUTES.map(option)}
      </select>
    </label>
    <button class="primary">Start</button>
  </form>`;
}

export function Trace({ role }) {
  const [id, setId] = useParameter("id");
  const form = useForm({ by: "topic", target: "", minutes: 5 }, async ({ by, target, minutes }) => {
    const body = { [by]: target, for_s: minutes * 60 };
    setId((await request("POST", "trace", { body })).id);
  });
  const stop = () => request("DELETE", `trace/${encodeURIComponent(id)}`);
  const description =
    "While a trace runs, every node records when a matching message is received, stored, sent " +
    "or acknowledged, or why it is refused or dropped.";
  const controls =
    role === "viewer"
      ? html`<p class="muted">Tracing requires the operator role.</p>`
      : html`<${TraceForm} form=${form} />`;
  const output = id
    ? html`<div class="buttons">
          ${role !== "viewer" && html`<${Action} name="Stop" run=${stop} done=${() => setId("")} />`}
        </div>
        <${Steps} id=${id} />`
    : html`<p class="muted">No active trace.</p>`;
  return html`<h2>Message trace</h2>
    <p>${description}</p>
    ${controls}
    <${ErrorMessage} error=${form.error} />
    ${output}`;
}
