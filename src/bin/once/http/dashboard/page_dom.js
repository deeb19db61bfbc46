// A minimal virtual DOM with keyed reconciliation. Only what differs from the previous tree changes,
// which preserves focus, scroll position and expanded sections.

// Control and bidirectional characters are escaped, because they could reorder or break the text.
const CONTROL_CHARS = /[\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
export const sanitize = (text) =>
  String(text).replace(CONTROL_CHARS, (char) => `\\u{${char.charCodeAt(0).toString(16)}}`);

const isShown = (child) => child !== null && child !== undefined && child !== false && child !== "";

// Creates a virtual element for `render`. With a `key`, it keeps its DOM node when it moves.
export function h(tag, attributes, ...children) {
  const { key, ...rest } = attributes ?? {};
  return { tag, key, attributes: rest, children: children.flat(Infinity).filter(isShown) };
}

// Makes `children` the only children of `parent`.
export function render(parent, ...children) {
  const focused = document.activeElement;
  reconcile(parent, children.flat(Infinity).filter(isShown));
  // An element that moves loses the focus.
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

// Each element's child nodes by key, and the virtual element that it was last rendered from.
const childrenByKey = new WeakMap();
const renderedTrees = new WeakMap();

function reconcile(parent, children) {
  const previous = childrenByKey.get(parent) ?? new Map();
  if (!previous.size) parent.replaceChildren();
  const next = new Map();
  children.forEach((child, index) => {
    const tag = child.tag ?? "";
    const key = `${tag} ${child.key ?? index}`;
    const node = previous.get(key) ?? (tag ? document.createElement(tag) : document.createTextNode(""));
    next.set(key, node);
    if (tag) {
      if (renderedTrees.get(node) === child) return;
      renderedTrees.set(node, child);
      setAttributes(node, child.attributes);
      reconcile(node, child.children);
    } else if (node.data !== sanitize(child)) {
      node.data = sanitize(child);
    }
  });
  for (const [key, node] of previous) if (!next.has(key)) node.remove();
  let cursor = parent.firstChild;
  for (const node of next.values()) {
    if (node === cursor) cursor = cursor.nextSibling;
    else parent.insertBefore(node, cursor);
  }
  childrenByKey.set(parent, next);
}

function setAttributes(node, attributes) {
  for (const name of node.getAttributeNames()) if (!isShown(attributes[name])) node.removeAttribute(name);
  for (const [name, value] of Object.entries(attributes)) {
    if (!isShown(value)) continue;
    const text = value === true ? "" : sanitize(value);
    if (node.getAttribute(name) === text) continue;
    // The content security policy refuses a style attribute, but not the property.
    if (name === "style") node.style.cssText = text;
    else node.setAttribute(name, text);
  }
}

// Creates the header row of a list that is laid out as a table. `layout` has the other rows' classes.
export const headings = (layout, ...titles) =>
  h("li", { key: "headings", class: `${layout} headings` }, titles.map((title) => h("span", null, title)));
