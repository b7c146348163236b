// A small virtual DOM: `h` describes elements, and `patch` changes the document to match a description.
//
// A string only ever becomes a text node or an attribute. An element that stays is changed in place, so focus, selection
// and scroll positions outlive a refresh.

import { escaped } from "./format.js";

const SVG = "http://www.w3.org/2000/svg";
/** Characters by which a text could mislead, such as the marks that turn it backwards. They are shown as escapes. */
const INVISIBLE = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;

/**
 * The description that each element has now.
 * @type {WeakMap<Node, Tree>}
 */
const drawn = new WeakMap();

/**
 * Describes an element. `key` tells it from its siblings, `on...` is a listener, and `style` has custom properties.
 * @param {string} selector A tag and its classes, such as `td.number`.
 * @param {Props | Child} [props] May be left out.
 * @param {Child[]} children
 * @returns {Tree}
 */
export function h(selector, props, ...children) {
  const isProps = typeof props === "object" && props !== null && !Array.isArray(props) && !("tag" in props);
  const given = /** @type {Props} */ (isProps ? props : {});
  const [tag, ...classes] = selector.split(".");
  const name = [...classes, given.class].filter(Boolean).join(" ");
  return { tag, props: { ...given, class: name || null }, children: isProps ? children : [/** @type {Child} */ (props), children] };
}

/** @param {Child} child @returns {(Tree | string)[]} */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (typeof child === "number") return [String(child)];
  // What is absent keeps its index, so that its siblings keep theirs when it appears.
  return child === null || child === undefined || typeof child === "boolean" ? [""] : [child];
}

/**
 * What a description has in common with the node that it may reuse: the tag, and the key or else the position.
 * @param {Tree | string | undefined} tree
 * @param {number} index
 */
function identity(tree, index) {
  if (typeof tree !== "object") return `${index}`;
  const { key } = tree.props;
  return key === undefined ? `${tree.tag} ${index}` : `${tree.tag} key ${key}`;
}

/**
 * Makes the children of an element match.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, children) {
  const old = new Map([...parent.childNodes].map((node, index) => [identity(drawn.get(node), index), node]));
  const nodes = flatten(children).map((tree, index) => {
    const node = old.get(identity(tree, index)) ?? create(parent, tree);
    old.delete(identity(tree, index));
    update(node, tree);
    return node;
  });
  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  // Moving an element takes the focus from it, so the others move around the one that has it.
  let next = null;
  for (const node of nodes.reverse()) {
    const isInPlace = node.parentNode === parent && (node.nextSibling === next || node.contains(document.activeElement));
    if (!isInPlace) parent.insertBefore(node, next);
    next = node;
  }
}

/** @param {Element} parent @param {Tree | string} tree @returns {ChildNode} */
function create(parent, tree) {
  if (typeof tree === "string") return document.createTextNode("");
  return tree.tag === "svg" || parent.namespaceURI === SVG ? document.createElementNS(SVG, tree.tag) : document.createElement(tree.tag);
}

/** @param {Node} node @param {Tree | string} tree */
function update(node, tree) {
  if (typeof tree === "string") {
    const text = tree.replace(INVISIBLE, escaped);
    if (node.nodeValue !== text) node.nodeValue = text;
    return;
  }
  const element = /** @type {HTMLElement} */ (node);
  const before = drawn.get(node);
  if (before === tree) return;
  for (const name of Object.keys({ ...before?.props, ...tree.props })) {
    if (name !== "key" && before?.props[name] !== tree.props[name]) set(element, name, tree.props[name]);
  }
  drawn.set(node, tree);
  patch(element, tree.children);
}

/** @param {HTMLElement} element @param {string} name @param {any} value */
function set(element, name, value) {
  if (name.startsWith("on")) Object.assign(element, { [name]: value ?? null });
  else if (name === "style") for (const property in value) element.style.setProperty(`--${property}`, value[property]);
  else if (value === null || value === undefined || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : value);
  // A field that its user has changed no longer follows its attribute.
  if (name === "value" && element instanceof HTMLInputElement && element !== document.activeElement) element.value = value ?? "";
  if (name === "checked" || name === "selected") Object.assign(element, { [name]: !!value });
}
