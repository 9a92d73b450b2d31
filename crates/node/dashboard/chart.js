// A line chart of recent samples.

import { html } from "./parts.js";

const WIDTH = 480;
const HEIGHT = 120;
const SPAN_MIN_MS = 60000;

/** Rounds up to 1, 2 or 5 times a power of ten. */
function axisMaximum(value) {
  const power = 10 ** Math.floor(Math.log10(value || 1));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}

/** Each entry of `lines` is `[label, field]`, where `field` is a property of the samples. */
export function Chart({ title, samples, lines, format }) {
  const values = lines.flatMap(([, field]) => samples.map((sample) => sample[field] ?? 0));
  const top = axisMaximum(Math.max(1, ...values));
  const start = samples[0]?.at ?? 0;
  const span = Math.max(SPAN_MIN_MS, (samples.at(-1)?.at ?? 0) - start);
  const points = (field) =>
    samples
      .filter((sample) => sample[field] !== undefined && sample[field] !== null)
      .map((sample) => {
        const x = ((sample.at - start) / span) * WIDTH;
        const y = HEIGHT - (sample[field] / top) * HEIGHT;
        return `${x.toFixed(1)},${y.toFixed(1)}`;
      })
      .join(" ");
  const latest = (field) => {
    const value = samples.at(-1)?.[field];
    return value === undefined || value === null ? "–" : format(value);
  };
  const legend = lines.map(([label, field]) => `${label} ${latest(field)}`);
  const polyline = ([, field], index) =>
    html`<polyline class=${`line${index}`} points=${points(field)} />`;
  return html`<figure>
    <figcaption>
      <strong>${title}</strong>
      ${legend.map((text, index) => html`<span class=${`legend line${index}`}>${text}</span>`)}
    </figcaption>
    <div class="plot">
      <svg
        viewBox=${`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label=${`${title}: ${legend.join(", ")}`}
      >
        <line class="grid" x1="0" x2=${WIDTH} y1=${HEIGHT / 2} y2=${HEIGHT / 2} />
        ${lines.map(polyline)}
      </svg>
      <span class="muted">${format(top)}</span>
    </div>
  </figure>`;
}
