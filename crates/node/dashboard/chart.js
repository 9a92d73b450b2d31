// A line chart of the last minutes.

import { html } from "./parts.js";

const WIDTH = 480;
const HEIGHT = 120;

/** The next 1, 2 or 5 with zeros. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value || 1));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}

/** `lines`: a name and the member of a sample for each. */
export function Chart({ title, samples, lines, format }) {
  const all = lines.flatMap(([, member]) => samples.map((sample) => sample[member] ?? 0));
  const top = ceiling(Math.max(1, ...all));
  const begin = samples[0]?.at ?? 0;
  const length = Math.max(60000, (samples.at(-1)?.at ?? 0) - begin);
  const points = (member) =>
    samples
      .filter((sample) => sample[member] !== undefined && sample[member] !== null)
      .map((sample) => {
        const x = ((sample.at - begin) / length) * WIDTH;
        const y = HEIGHT - (sample[member] / top) * HEIGHT;
        return `${x.toFixed(1)},${y.toFixed(1)}`;
      })
      .join(" ");
  const now = (member) => {
    const value = samples.at(-1)?.[member];
    return value === undefined || value === null ? "–" : format(value);
  };
  const said = lines.map(([name, member]) => `${name} ${now(member)}`).join(", ");
  return html`<figure>
    <figcaption>
      <strong>${title}</strong>
      ${lines.map(([name, member], place) => html`<span class=${`key line${place}`}>${name} ${now(member)}</span>`)}
    </figcaption>
    <div class="plot">
    <svg viewBox=${`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" role="img" aria-label=${`${title}: ${said}`}>
      <line class="grid" x1="0" x2=${WIDTH} y1=${HEIGHT / 2} y2=${HEIGHT / 2} />
      ${lines.map(([, member], place) => html`<polyline class=${`line${place}`} points=${points(member)} />`)}
    </svg>
    <span class="quiet">${format(top)}</span>
    </div>
  </figure>`;
}
