// Builds elements. Strings always become text, never markup.

/** @typedef {Node | string} Child */

/** @param {string} tag @param {string} className @param {...Child} children */
export function html(tag, className, ...children) {
  const element = document.createElement(tag);
  element.className = className;
  element.append(...children);
  return element;
}

/** @param {string} tag @param {Record<string, string | number>} attributes @param {...Child} children */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @param {number} part @param {number} whole @param {string} label */
export function bar(part, whole, label) {
  const element = document.createElement("progress");
  element.value = whole > 0 ? Math.min(1, part / whole) : 0;
  element.ariaLabel = label;
  return element;
}

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** Sets the content of an element. @param {string} id @param {...Child} children */
export function show(id, ...children) {
  patch(byId(id), html("div", "", ...children));
}

/**
 * Replaces only what has changed, so that selected text and tooltips survive an update.
 * @param {Node} target @param {Node} source
 */
function patch(target, source) {
  const [before, after] = [[...target.childNodes], [...source.childNodes]];
  after.forEach((fresh, at) => {
    const old = before[at];
    if (!old) target.appendChild(fresh);
    else if (old.cloneNode().isEqualNode(fresh.cloneNode())) patch(old, fresh);
    else old.replaceWith(fresh);
  });
  for (const old of before.slice(after.length)) old.remove();
}
