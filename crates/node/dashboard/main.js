// The page of a node: who looks at it, and which view.

import { Access } from "./access.js";
import { ask, hasToken, setToken } from "./api.js";
import { Client, Clients } from "./clients.js";
import { useCluster } from "./history.js";
import { Log } from "./log.js";
import { Members } from "./members.js";
import { Overview } from "./overview.js";
import { Problem, html, render, useEffect, useState } from "./parts.js";
import { Topics } from "./topics.js";
import { Trace } from "./trace.js";

const VIEWS = [
  ["", "Overview"],
  ["clients", "Clients"],
  ["topics", "Topics"],
  ["trace", "Trace"],
  ["access", "Access"],
  ["members", "Members"],
  ["events", "Events"],
];

/** The parts of `#/clients/NAME`. */
function place() {
  const [view = "", name] = location.hash.replace(/^#\/?/, "").split("/");
  return [view, name === undefined ? undefined : decodeURIComponent(name)];
}

function usePlace() {
  const [now, setNow] = useState(place);
  useEffect(() => {
    const follow = () => setNow(place());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return now;
}

/** Who looks: `undefined` while that is asked, `null` if a token is needed. */
function useMe() {
  const [me, setMe] = useState();
  const [error, setError] = useState();
  const look = async () => {
    try {
      setMe(await ask("GET", "me"));
      setError(undefined);
    } catch (error) {
      setError(error);
      if (error.status === 401) {
        setMe(null);
      } else if (me === undefined) {
        setTimeout(look, 2000);
      }
    }
  };
  useEffect(() => {
    const forget = (event) => {
      setError(event.detail);
      setMe(null);
    };
    addEventListener("token-needed", forget);
    look();
    return () => removeEventListener("token-needed", forget);
  }, []);
  return { me, error, look };
}

function SignIn({ error, look }) {
  const [token, type] = useState("");
  const begin = (event) => {
    event.preventDefault();
    setToken(token.trim());
    look();
  };
  return html`<main class="narrow">
    <h1>Holdfast</h1>
    <form class="card" onSubmit=${begin}>
      <label
        >Token
        <input type="password" autocomplete="current-password" required autofocus value=${token} onInput=${(event) => type(event.target.value)} />
      </label>
      <p class="quiet">A line of <code>admin.token_file</code> has it.</p>
      ${hasToken() && html`<${Problem} error=${error} />`}
      <button class="main">Sign in</button>
    </form>
  </main>`;
}

function View({ view, name, state, role }) {
  switch (view) {
    case "clients":
      return name === undefined
        ? html`<${Clients} />`
        : html`<${Client} key=${name} name=${name} role=${role} />`;
    case "topics":
      return html`<${Topics} role=${role} />`;
    case "trace":
      return html`<${Trace} role=${role} />`;
    case "access":
      return html`<${Access} role=${role} />`;
    case "members":
      return html`<${Members} state=${state} role=${role} />`;
    case "events":
      return html`<${Log} />`;
    default:
      return html`<${Overview} state=${state} role=${role} />`;
  }
}

function Page() {
  const { me, error, look } = useMe();
  const [view, name] = usePlace();
  const state = useCluster(Boolean(me));
  if (me === null) {
    return html`<${SignIn} error=${error} look=${look} />`;
  }
  if (!me || !state.cluster) {
    return html`<main class="narrow"><p role="status">Asking the node …</p><${Problem} error=${error ?? state.error} /></main>`;
  }
  const leave = () => {
    setToken();
    look();
  };
  return html`<header>
      <strong>${state.cluster.name}</strong>
      <span class="quiet">node ${state.cluster.asked}</span>
      <nav aria-label="Views">
        ${VIEWS.map(
          ([path, title]) =>
            html`<a href=${`#/${path}`} aria-current=${path === view ? "page" : undefined}>${title}</a>`,
        )}
      </nav>
      <span class="quiet">${me.name} (${me.role})</span>
      ${hasToken() && html`<button type="button" onClick=${leave}>Sign out</button>`}
    </header>
    <main>
      ${state.error &&
      html`<p class="problem" role="alert">
        ${state.error.message} What you see is from before. If it stays away, open the page of another node.
      </p>`}
      <${View} view=${view} name=${name} state=${state} role=${me.role} />
    </main>`;
}

render(html`<${Page} />`, document.getElementById("page"));
