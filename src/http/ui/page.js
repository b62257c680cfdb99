// Changes the page. All text is set with `textContent`, never as HTML: keys and values are untrusted.

export const at = id => document.getElementById(id);

/** Sets a text if it differs. An unchanged text stays selected, and a screen reader does not repeat it. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Sets a text. Hides the element if the text is empty. */
export function sayOrHide(element, text) {
  say(element, text || '');
  element.hidden = !text;
}

/**
 * Runs `update`, and scrolls so that the section under the pointer, or else the one with the focus, stays in its place. Otherwise a
 * new row above it would make a click miss. Browsers anchor only what is at the top of the window.
 */
export function keepingPlace(update) {
  const sections = [':hover', ':focus-within'].flatMap(state => [...document.querySelectorAll(`section${state}`)]);
  // At the top of the page, the verdict must stay in view.
  const anchor = scrollY > 0 ? sections.find(isInView) : null;
  const before = anchor?.getBoundingClientRect().top;
  update();
  const shift = anchor?.offsetParent ? anchor.getBoundingClientRect().top - before : 0;
  if (shift) scrollBy(0, shift);
}

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
}

/** Makes an element. `text` is its text, `data` its data attributes; the rest are properties. */
export function make(tag, properties = {}, ...children) {
  const made = document.createElement(tag);
  made.append(...children);
  return change(made, properties);
}

function change(element, { text, data, ...rest }) {
  if (text !== undefined) say(element, text);
  Object.assign(element.dataset, data);
  for (const [name, value] of Object.entries(rest)) {
    if (element[name] !== value) element[name] = value;
  }
  return element;
}

/**
 * Shows rows in the body of a table. A cell is a text, or `{tag, …}` for an element as `make` makes it. An array holds several
 * such elements. Cells are changed in place,
 * so the focus and a selection survive. A cell that is alone is as wide as its row.
 */
export function fill(body, rows) {
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((cells, number) => {
    const row = body.rows[number] ?? body.insertRow();
    while (row.cells.length > cells.length) row.deleteCell(-1);
    cells.forEach((cell, column) => {
      const own = row.cells[column] ?? row.appendChild(newCell(body, column));
      own.colSpan = cells.length === 1 ? body.parentElement.tHead.rows[0].cells.length : 1;
      if (typeof cell === 'string') return own.firstElementChild ? own.replaceChildren(cell) : say(own, cell);
      const parts = [cell].flat();
      const fits = own.children.length === parts.length && parts.every(({ tag }, place) => own.children[place].localName === tag);
      if (!fits) own.replaceChildren(...parts.map(({ tag }) => make(tag)));
      parts.forEach(({ tag: _, ...properties }, place) => change(own.children[place], properties));
    });
  });
}

/** A column of numbers is aligned as its head is; the first column names its row. */
function newCell(body, column) {
  const head = body.parentElement.tHead.rows[0].cells[column];
  return column === 0 ? make('th', { scope: 'row' }) : make('td', { className: head.className });
}
