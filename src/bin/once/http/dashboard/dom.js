// Shows a tree of elements, and changes only what differs from the tree before: the focus, the
// scroll position and open parts stay.

// What would turn the direction of a text, or break it, is spelled out.
const MISLEADING = /[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
export const plain = (text) =>
  String(text).replace(MISLEADING, (one) => `\\u{${one.charCodeAt(0).toString(16)}}`);

const isShown = (child) => child !== null && child !== undefined && child !== false && child !== "";

// An element, as `fill` makes it. With a `key` it stays the same element wherever it moves.
export function h(tag, attributes, ...children) {
  const { key, ...others } = attributes ?? {};
  return { tag, key, attributes: others, children: children.flat(Infinity).filter(isShown) };
}

// Shows these children in an element, and no others.
export function fill(parent, ...children) {
  const focused = document.activeElement;
  update(parent, children.flat(Infinity).filter(isShown));
  // An element that moves loses the focus.
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

// The children of an element by key, and what each element was made of.
const nodes = new WeakMap();
const trees = new WeakMap();

function update(parent, children) {
  const known = nodes.get(parent) ?? new Map();
  if (!known.size) parent.replaceChildren();
  const next = new Map();
  children.forEach((child, index) => {
    const tag = child.tag ?? "";
    const key = `${tag} ${child.key ?? index}`;
    const node = known.get(key) ?? (tag ? document.createElement(tag) : document.createTextNode(""));
    next.set(key, node);
    if (tag) {
      if (trees.get(node) === child) return;
      trees.set(node, child);
      setAttributes(node, child.attributes);
      update(node, child.children);
    } else if (node.data !== plain(child)) {
      node.data = plain(child);
    }
  });
  for (const [key, node] of known) if (!next.has(key)) node.remove();
  let place = parent.firstChild;
  for (const node of next.values()) {
    if (node === place) place = place.nextSibling;
    else parent.insertBefore(node, place);
  }
  nodes.set(parent, next);
}

function setAttributes(node, attributes) {
  for (const name of node.getAttributeNames()) if (!isShown(attributes[name])) node.removeAttribute(name);
  for (const [name, value] of Object.entries(attributes)) {
    if (!isShown(value)) continue;
    const text = value === true ? "" : plain(value);
    if (node.getAttribute(name) !== text) node.setAttribute(name, text);
  }
}

// The first row of a list that is laid out as a table. `layout` has the classes of its other rows.
export const headings = (layout, ...titles) =>
  h("li", { key: "headings", class: `${layout} headings` }, titles.map((title) => h("span", null, title)));
