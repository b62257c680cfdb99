// The dialog that asks before data is lost. Its answer goes only to the caller that asked.

import { at, say } from './page.js';

/** @type {((isConfirmed: boolean) => void) | null} */
let answer = null;

/**
 * Whether the user confirms. An earlier question that is still open counts as declined.
 * @param {{title: string, text: string, yes: string, no: string}} question
 * @returns {Promise<boolean>}
 */
export function ask(question) {
  dismiss();
  for (const [part, text] of Object.entries(question)) say(at(`sure-${part}`), text);
  dialog.showModal();
  return new Promise(resolve => (answer = resolve));
}

/** Declines the open question, if there is one. */
export const dismiss = () => settle(false);

/** @param {boolean} isConfirmed */
function settle(isConfirmed) {
  answer?.(isConfirmed);
  answer = null;
  dialog.close();
}

const dialog = /** @type {HTMLDialogElement} */ (at('sure'));
// The event comes late, so the next question may be open already.
dialog.addEventListener('close', () => dialog.open || dismiss());
at('sure-no')?.addEventListener('click', dismiss);
// The second half of a double click was aimed at what the dialog now covers.
at('sure-yes')?.addEventListener('click', ({ detail }) => detail < 2 && settle(true));
