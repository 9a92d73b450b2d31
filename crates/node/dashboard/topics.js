// Retained messages, a message to publish, and who would get it.

import { ask, query } from "./api.js";
import { Action, Problem, Table, bytes, duration, html, usePolled, useState } from "./parts.js";

const PAGE = 50;

function Message({ topic, role, done }) {
  const { data, error } = usePolled(`retained/${encodeURIComponent(topic)}`, 0);
  const clear = () => ask("DELETE", `retained/${encodeURIComponent(topic)}`);
  return html`<section class="card" aria-label="Retained message">
    <h2><code>${topic}</code></h2>
    <${Problem} error=${error} />
    ${data && html`<pre>${data.payload ?? `${data.payload_base64} (base64)`}</pre>`}
    ${role !== "viewer" &&
    html`<${Action} name="Delete" danger question="New subscribers will not get it any more." run=${clear} done=${done} />`}
  </section>`;
}

function Retained({ role }) {
  const [filter, setFilter] = useState("");
  const [cursors, setCursors] = useState([]);
  const [topic, setTopic] = useState();
  const path = `retained?${query({ limit: PAGE, filter, cursor: cursors.at(-1) })}`;
  const { data, error, refresh } = usePolled(path);
  const rows = (data?.retained ?? []).map((message) => [
    html`<button type="button" class="link" onClick=${() => setTopic(message.topic)}>${message.topic}</button>`,
    message.qos,
    bytes(message.payload_bytes),
    message.expires_in_s === null ? "never" : `in ${duration(message.expires_in_s)}`,
  ]);
  const search = (event) => {
    setFilter(event.target.value);
    setCursors([]);
  };
  const deleted = () => {
    setTopic(undefined);
    refresh();
  };
  const empty = data?.next_cursor && "None so far. Next searches on.";
  return html`<h2>Retained messages</h2>
    <form class="search" onSubmit=${(event) => event.preventDefault()}>
      <label>Topic filter <input type="search" value=${filter} onInput=${search} placeholder="plant/+/temperature" /></label>
    </form>
    <${Problem} error=${error} />
    ${topic !== undefined && html`<${Message} key=${topic} topic=${topic} role=${role} done=${deleted} />`}
    ${data &&
    html`<${Table} label="Retained messages" head=${["Topic", "QoS", "Size", "Ends"]} rows=${rows} empty=${empty} />
      <div class="buttons">
        <button type="button" disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>
          Previous
        </button>
        <button type="button" disabled=${!data.next_cursor} onClick=${() => setCursors([...cursors, data.next_cursor])}>
          Next
        </button>
      </div>`}`;
}

function Matching({ topic }) {
  const { data, error } = usePolled(`topics/match?${query({ topic, limit: PAGE })}`);
  const rows = (data?.subscriptions ?? []).map((one) => [
    html`<a href=${`#/clients/${encodeURIComponent(one.client_id)}`}>${one.client_id}</a>`,
    html`<code>${one.filter}</code>`,
    one.qos,
  ]);
  return html`<${Problem} error=${error} />
    <${Table} label="Who gets it" head=${["Client", "By its filter", "QoS"]} rows=${rows} empty="Nobody gets it." />`;
}

function Publish({ role }) {
  const [message, setMessage] = useState({ topic: "", payload: "", qos: 1, retain: false });
  const [answer, setAnswer] = useState({});
  const set = (member, value) => setMessage({ ...message, [member]: value });
  const publish = async (event) => {
    event.preventDefault();
    try {
      const { matched } = await ask("POST", "publish", { body: message });
      setAnswer({ text: matched ? "Published." : "Published: nobody subscribes to it." });
    } catch (error) {
      setAnswer({ error });
    }
  };
  return html`<h2>${role === "viewer" ? "Who would get it?" : "Publish"}</h2>
    <form class="card" onSubmit=${publish}>
      <label>Topic <input required value=${message.topic} onInput=${(event) => set("topic", event.target.value)} /></label>
      ${role !== "viewer" &&
      html`<label
          >Message
          <textarea rows="3" value=${message.payload} onInput=${(event) => set("payload", event.target.value)}></textarea>
        </label>
        <div class="buttons">
          <label
            >QoS
            <select value=${message.qos} onChange=${(event) => set("qos", Number(event.target.value))}>
              ${[0, 1, 2].map((qos) => html`<option value=${qos}>${qos}</option>`)}
            </select>
          </label>
          <label
            ><input
              type="checkbox"
              checked=${message.retain}
              onChange=${(event) => set("retain", event.target.checked)}
            />
            retained</label
          >
          <button class="main">Publish</button>
        </div>`}
      <p role="status">${answer.text}</p>
      <${Problem} error=${answer.error} />
    </form>
    ${message.topic &&
    html`<h3>Who gets <code>${message.topic}</code></h3>
      <${Matching} topic=${message.topic} />`}`;
}

export function Topics({ role }) {
  return html`<${Publish} role=${role} />
    <${Retained} role=${role} />`;
}
