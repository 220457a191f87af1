/**
 * DOM helpers that create elements and update them in place, preserving focus and text selection.
 */

type Attributes = Readonly<Record<string, string | number | boolean>>;

const SVG = 'http://www.w3.org/2000/svg';

function fill(
  element: Element,
  attributes: Attributes,
  children: readonly (Node | string)[],
): void {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false) element.setAttribute(name, value === true ? '' : String(value));
  }
  element.append(...children);
}

export function createHtmlElement(
  tag: string,
  attributes: Attributes = {},
  ...children: readonly (Node | string)[]
): HTMLElement {
  const element = document.createElement(tag);
  fill(element, attributes, children);
  return element;
}

export function createSvgElement(
  tag: string,
  attributes: Attributes = {},
  ...children: readonly (Node | string)[]
): SVGElement {
  const element = document.createElementNS(SVG, tag) as SVGElement;
  fill(element, attributes, children);
  return element;
}

/**
 * Creates a button that shows `text` and copies it to the clipboard when clicked. The click handler
 * is in app.ts.
 */
export const createCopyButton = (text: string, tag = 'span'): HTMLElement =>
  createHtmlElement(
    'button',
    { type: 'button', class: 'copy', title: 'Copy', 'data-key': `copy-${text}` },
    createHtmlElement(tag, {}, text),
  );

/**
 * Returns the element with this ID.
 * @throws {Error} If the element does not exist.
 */
export function requireElementById(id: string): HTMLElement {
  const element = document.getElementById(id);
  if (element === null) throw new Error(`element ${id} not found`);
  return element;
}

/**
 * Replaces the children of `parent`. Unchanged children stay in place, and keyboard focus is
 * restored.
 */
export function updateChildren(parent: Element, children: readonly Element[]): void {
  const present = [...parent.children];
  const focused = document.activeElement;
  const at = present.findIndex((child) => child.contains(focused));
  const key = focused?.getAttribute('data-key') ?? null;
  for (const [index, child] of children.entries()) {
    const old = present[index];
    if (old === undefined) parent.append(child);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  }
  for (const old of present.slice(children.length)) old.remove();
  if (at < 0 || key === null || document.activeElement === focused) return;
  parent.querySelector<HTMLElement>(`[data-key="${CSS.escape(key)}"]`)?.focus();
}
