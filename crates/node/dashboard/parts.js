// What all views are made of.

import { html, useEffect, useRef, useState } from "./preact-htm.js";
import { ask } from "./api.js";

export { html, render, useEffect, useRef, useState } from "./preact-htm.js";

/** Nobody looks at a hidden page: it asks less often. */
const HIDDEN_FACTOR = 15;

/** Calls `work(signal)` now and again after each pause, until the view is gone. */
export function usePeriod(work, every, again = []) {
  useEffect(() => {
    const controller = new AbortController();
    let timer;
    const look = async () => {
      await work(controller.signal);
      if (!controller.signal.aborted && every) {
        timer = setTimeout(look, document.hidden ? every * HIDDEN_FACTOR : every);
      }
    };
    look();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, again);
}

/**
 * The newest answer to `GET path`; `error` says why there is no newer one. `refresh` asks at once.
 * Until a new path is answered, `previous` is the answer for the one before.
 */
export function usePolled(path, every = 3000) {
  const [state, setState] = useState({});
  const [turn, setTurn] = useState(0);
  usePeriod(
    async (signal) => {
      try {
        const data = await ask("GET", path, { signal });
        setState({ path, data });
      } catch (error) {
        if (error.name !== "AbortError") {
          // What is gone is not shown any more; what cannot be asked for now is.
          const keeps = (known) => known.path === path && error.status !== 404;
          setState((known) => ({ path, data: keeps(known) ? known.data : undefined, error }));
        }
      }
    },
    every,
    [path, turn],
  );
  const known = state.path === path ? state : { previous: state.data };
  return { ...known, refresh: () => setTurn((turn) => turn + 1) };
}

export function bytes(count) {
  if (count === null || count === undefined) {
    return "";
  }
  const units = ["B", "KB", "MB", "GB", "TB"];
  let unit = 0;
  while (count >= 1000 && unit < units.length - 1) {
    count /= 1000;
    unit += 1;
  }
  return `${unit && count < 100 ? count.toFixed(1) : Math.round(count)} ${units[unit]}`;
}

export function count(number) {
  return number === null || number === undefined ? "" : number.toLocaleString("en");
}

export function duration(seconds) {
  if (seconds === null || seconds === undefined) {
    return "";
  }
  const steps = [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
  ];
  const step = steps.find(([length]) => seconds >= length);
  return step ? `${Math.floor(seconds / step[0])} ${step[1]}` : `${Math.floor(seconds)} s`;
}

/** A table that scrolls by itself where the window is narrow. `rows`: arrays of cells. */
export function Table({ label, head, rows, empty = "None" }) {
  if (!rows.length) {
    return html`<p class="quiet">${empty}</p>`;
  }
  return html`<div class="scroll" tabindex="0" role="region" aria-label=${label}>
    <table>
      <thead>
        <tr>
          ${head.map((text) => html`<th scope="col">${text}</th>`)}
        </tr>
      </thead>
      <tbody>
        ${rows.map((cells) => html`<tr>${cells.map((cell) => html`<td>${cell}</td>`)}</tr>`)}
      </tbody>
    </table>
  </div>`;
}

export function Problem({ error }) {
  return error ? html`<p class="problem" role="alert">${error.message}</p>` : null;
}

/** A button that asks first, if `question` says what will happen, and shows why it was refused. */
export function Action({ name, question, danger, run, done }) {
  const dialog = useRef();
  const [state, setState] = useState({});
  const carryOut = async () => {
    setState({ busy: true });
    try {
      await run();
      dialog.current?.close();
      setState({});
      done?.();
    } catch (error) {
      setState({ error });
    }
  };
  const begin = () => {
    setState({});
    if (question) {
      dialog.current.showModal();
    } else {
      carryOut();
    }
  };
  return html`<button type="button" class=${danger ? "danger" : ""} disabled=${state.busy} onClick=${begin}>
      ${name}
    </button>
    ${!question && html`<${Problem} error=${state.error} />`}
    ${question &&
    html`<dialog ref=${dialog} aria-label=${name}>
      <p>${question}</p>
      <${Problem} error=${state.error} />
      <div class="buttons">
        <button type="button" autofocus onClick=${() => dialog.current.close()}>Cancel</button>
        <button type="button" class=${danger ? "danger" : "main"} disabled=${state.busy} onClick=${carryOut}>
          ${state.busy ? "…" : name}
        </button>
      </div>
    </dialog>`}`;
}
