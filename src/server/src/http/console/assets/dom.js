// Builds and updates elements. A string only ever becomes a text node, so no data can turn into markup.

const HANDLERS = ["onclick", "onkeydown", "onpointermove", "onpointerleave", "onblur"];

const identities = new WeakMap();

/** Says what an element stands for, so that `patch` never reuses it, and its focus, for anything else. */
export function identified(identity, element) {
  identities.set(element, identity);
  return element;
}

const toNodes = (children) =>
  [children]
    .flat(Infinity)
    .filter((child) => child !== null && child !== undefined && child !== false && child !== "")
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));

function build(create, tag, rest) {
  const [name, ...classes] = tag.split(".");
  const element = create(name);
  const attributes = rest[0]?.constructor === Object ? rest.shift() : {};
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element[key] = value;
    else if (value !== null && value !== undefined && value !== false)
      element.setAttribute(key, value === true ? "" : value);
  }
  element.classList.add(...classes.filter(Boolean));
  for (const child of toNodes(rest)) element.append(child);
  return element;
}

/** `h("a.button", {href}, "text", [children])`. The attributes are optional, and null or false is left out. */
export const h = (tag, ...rest) => build((name) => document.createElement(name), tag, rest);

export const svg = (tag, ...rest) =>
  build((name) => document.createElementNS("http://www.w3.org/2000/svg", name), tag, rest);

/**
 * Makes the children of `parent` look like `children`, changing only what differs, so that focus, selection and
 * scrolling survive each poll. Children are paired in order, among those of the same identity or without one. Of their
 * handlers, only HANDLERS are kept up to date.
 */
export function patch(parent, children) {
  const unpaired = Map.groupBy(parent.childNodes, (old) => identities.get(old));
  const nodes = toNodes(children).map((next) => {
    const old = unpaired.get(identities.get(next))?.shift();
    if (old?.nodeName !== next.nodeName) return next;
    if (old instanceof Element) patchElement(old, next);
    else if (old.data !== next.data) old.data = next.data;
    return old;
  });
  arrange(parent, nodes);
}

/** Makes `nodes` the children. One that is moved loses the focus, so the others move around the one that has it. */
function arrange(parent, nodes) {
  const kept = new Set(nodes);
  for (const old of [...parent.childNodes]) if (!kept.has(old)) old.remove();
  let place = parent.firstChild;
  for (const node of nodes) {
    const stays = node === place || (node.parentNode === parent && node.contains(document.activeElement));
    if (stays) place = node.nextSibling;
    else parent.insertBefore(node, place);
  }
}

function patchElement(old, next) {
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const handler of HANDLERS) old[handler] = next[handler];
  patch(old, [...next.childNodes]);
}
