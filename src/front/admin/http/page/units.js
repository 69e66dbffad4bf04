// Numbers for people: three digits and a unit. NaN stands for "no data".

/** @param {number} value @param {number} step @param {string[]} units */
function scaled(value, step, units) {
  if (!Number.isFinite(value)) return "–";
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= step;
  return `${Number(value < 1 ? value.toFixed(2) : value.toPrecision(3))}${units[unit]}`;
}

/** @param {number} value */
export const count = (value) => scaled(value, 1000, ["", "k", "M", "G"]);

/** @param {number} value */
export const rate = (value) => scaled(value, 1000, ["/s", "k/s", "M/s"]);

/** @param {number} value */
export const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);

/** @param {number} value */
export const microseconds = (value) => scaled(value, 1000, [" µs", " ms", " s"]);

/** @param {number} fraction */
export const percent = (fraction) => scaled(fraction * 100, 1, [" %"]);

/** @param {number} value @param {string} noun */
export const quantity = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} seconds */
export function duration(seconds) {
  const [minutes, hours, days] = [60, 3600, 86400].map((length) => Math.floor(seconds / length));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min` : `${Math.round(seconds)} s`;
}
