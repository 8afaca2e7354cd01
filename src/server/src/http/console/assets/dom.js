// Builds and updates elements. A string only ever becomes a text node, so no data can turn into markup.

const HANDLERS = ["onclick", "onkeydown", "onpointermove", "onpointerleave", "onblur"];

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
 * scrolling survive each poll. Of their handlers, only HANDLERS are kept up to date.
 */
export function patch(parent, children) {
  const [olds, news] = [[...parent.childNodes], toNodes(children)];
  news.forEach((next, index) => {
    const old = olds[index];
    if (!old) parent.append(next);
    else if (old.nodeName !== next.nodeName) old.replaceWith(next);
    else if (old instanceof Element) patchElement(old, next);
    else if (old.data !== next.data) old.data = next.data;
  });
  for (const old of olds.slice(news.length)) old.remove();
}

function patchElement(old, next) {
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const handler of HANDLERS) old[handler] = next[handler];
  patch(old, [...next.childNodes]);
}
