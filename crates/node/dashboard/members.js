// Nodes that come and go, backups, and whether the copies are the same.

import { ask, send } from "./api.js";
import { Action, Problem, Table, html, usePolled, useState } from "./parts.js";

const STANDING = { member: "member", joins: "joins", leaves: "leaves", removed: "leaves" };

function Add({ done }) {
  const [member, setMember] = useState("");
  const [state, setState] = useState({});
  const add = async (event) => {
    event.preventDefault();
    try {
      await ask("POST", "cluster/members", { body: { members: [member.trim()] } });
      setState({ text: `Start node ${member.split("@")[0]} now, with an empty data folder.` });
      done();
    } catch (error) {
      setState({ error });
    }
  };
  return html`<form class="search" onSubmit=${add}>
    <label
      >Add a node
      <input
        required
        pattern="[0-9]+@.+:[0-9]+"
        title="ID@HOST:PORT, as in cluster.peers"
        placeholder="4@node-4:7400"
        value=${member}
        onInput=${(event) => setMember(event.target.value)}
      />
    </label>
    <button>Add</button>
    <p role="status">${state.text}</p>
    <${Problem} error=${state.error} />
  </form>`;
}

async function download() {
  const response = await send("POST", "api/v1/backup", { body: {} });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = `holdfast-${new Date().toISOString().slice(0, 10)}.tar.zst`;
  link.click();
  URL.revokeObjectURL(link.href);
}

function Copies({ shards, role, refresh }) {
  const rows = shards.flatMap((shard) =>
    shard.replicas.map((replica) => [
      shard.shard,
      replica.node,
      replica.applied_index,
      replica.checked
        ? html`<span class=${replica.checked.result === "different" ? "bad" : ""}>${replica.checked.result}</span>`
        : "not compared yet",
    ]),
  );
  const compare = () => ask("POST", "shards/compare", { body: {} });
  return html`<h2>Copies of the data</h2>
    <p>The nodes compare their copies once a day.</p>
    ${role !== "viewer" &&
    html`<div class="buttons"><${Action} name="Compare now" run=${compare} done=${refresh} /></div>`}
    <${Table} label="Copies" head=${["Shard", "Node", "Up to entry", "When last compared"]} rows=${rows} />`;
}

export function Members({ state, role }) {
  const { data, error, refresh } = usePolled("shards");
  const { nodes, shards } = state.cluster;
  const remove = (node) => () => ask("DELETE", `cluster/members/${node.id}`);
  const question = (node) =>
    `Node ${node.id} sends its clients to the others, and the cluster forgets it. Its data folder is of no use afterwards.`;
  const rows = nodes.map((node) => [
    node.id,
    node.address,
    STANDING[node.membership],
    `${node.shards_voted_in} of ${shards.length}`,
    role === "admin" &&
      nodes.length > 1 &&
      html`<${Action} name="Remove" danger question=${question(node)} run=${remove(node)} />`,
  ]);
  return html`<h2>Members</h2>
    <${Table} label="Members" head=${["Node", "Address", "Is", "Votes in shards", ""]} rows=${rows} />
    ${role === "admin" && html`<${Add} done=${refresh} />`}
    ${role === "admin" &&
    html`<h2>Backup</h2>
      <p>
        All that the cluster stores, in one file.
        For a timer, and for more than a few gigabytes:${" "}<code>holdfast backup create FILE</code>.
      </p>
      <${Action} name="Download a backup" run=${download} />`}
    <${Problem} error=${error} />
    ${data && html`<${Copies} shards=${data.shards} role=${role} refresh=${refresh} />`}`;
}
