// Keys and values are bytes. Formats them as text, indented JSON, or a hex dump.

/** The bytes as text, or null if they are not UTF-8. Unless `isWhole`, they may end within a character. */
export function textOf(bytes, isWhole = true) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes, { stream: !isWhole });
  } catch {
    return null;
  }
}

/** A key as the API has it in a path: base64url without padding. */
export function key64({ key, key64: encoded }) {
  if (encoded != null) return encoded;
  const bytes = Array.from(new TextEncoder().encode(key), byte => String.fromCharCode(byte));
  return btoa(bytes.join('')).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** A key for people. Other bytes than ASCII look like `\xff` if the key is not UTF-8. */
export function readable({ key, key64: encoded }) {
  if (key != null) return key;
  return atob(encoded.replaceAll('-', '+').replaceAll('_', '/')).replace(/[^ -~]/g, byte => `\\x${hex(byte.charCodeAt(0), 2)}`);
}

const hex = (number, digits) => number.toString(16).padStart(digits, '0');

/** Sixteen bytes a line: where they begin, their digits, and the letters among them. */
export function hexDump(bytes) {
  const lines = [];
  for (let from = 0; from < bytes.length; from += 16) {
    const row = Array.from(bytes.subarray(from, from + 16));
    const digits = row.map(byte => hex(byte, 2)).join(' ').padEnd(47);
    const letters = row.map(byte => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${hex(from, 6)}  ${digits}  ${letters}`);
  }
  return lines.join('\n');
}

/** Of indents. A million brackets would need more memory than there is. */
const DEPTH_MAX = 40;

/**
 * Indents JSON, or returns null for other text. Only the space between tokens changes: numbers that are too long for
 * JavaScript, and names that appear twice, stay as they are.
 */
export function prettyJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g);
  let [out, depth] = ['', 0];
  const line = () => `\n${'  '.repeat(Math.min(depth, DEPTH_MAX))}`;
  tokens.forEach((token, number) => {
    const before = tokens[number - 1];
    const isEmpty = before === '{' || before === '[';
    if (token === '}' || token === ']') {
      depth -= 1;
      out += (isEmpty ? '' : line()) + token;
    } else {
      out += (isEmpty || before === ',' ? line() : '') + token + (token === ':' ? ' ' : '');
      if (token === '{' || token === '[') depth += 1;
    }
  });
  return out;
}

/** What people call the collection with this media type, or null for a string. */
export function collectionType(mediaType) {
  const name = /^application\/vnd\.emberkeep\.(list|hash|set|zset|stream)\+json$/.exec(mediaType)?.[1];
  return name === 'zset' ? 'sorted set' : name ?? null;
}

/** An element of a collection as one line. `moment` formats the deadline of a field. */
export function elementLine(element, moment) {
  if ('fields' in element) return `${element.id}  ${element.fields.map(field => elementLine(field, moment)).join(', ')}`;
  const names = ['field', 'member', 'value'].filter(name => name in element || `${name}64` in element);
  const parts = names.map(name => readable({ key: element[name], key64: element[`${name}64`] }));
  const line = [...parts, ...('score' in element ? [element.score] : [])].join(': ');
  const expires = 'expires_at' in element ? ` (expires at ${moment(element.expires_at)})` : '';
  return oneLine(line) + expires;
}

/** Escapes control characters. */
export const oneLine = text => text.replace(/[\0-\x1f]/g, control => `\\x${hex(control.charCodeAt(0), 2)}`);
