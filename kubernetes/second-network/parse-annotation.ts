/**
 * What a pod asks for by its annotation: `true`, or any of an address, a MAC address and the name
 * of the interface, e.g. `198.18.0.7, 02:00:00:00:00:07, lan0`.
 */
import { INTERFACE_NAME } from '../../api/cni.js';
import { RequestError } from '../../core/errors.js';
import { toIp } from '../../core/ip.js';
import { clip } from '../../core/text.js';

/** null: any. */
export interface Wish {
  readonly ip: string | null;
  readonly mac: string | null;
  readonly interfaceName: string | null;
}

const MAC = /^[0-9a-f]{2}(:[0-9a-f]{2}){5}$/i;

/**
 * @param text the annotation's value; undefined: the pod has none.
 * @returns null if it asks for nothing. @throws {RequestError} `annotation-invalid`
 */
export function parseWish(text: string | undefined): Wish | null {
  const words = (text ?? '').split(/[\s,]+/).filter((word) => word !== '');
  if (words.length === 0 || /^(false|no|off)$/i.test(words.join())) return null;
  const found = new Map<keyof Wish, string>();
  for (const word of words) {
    if (/^true$/i.test(word)) continue;
    const field = fieldOf(word);
    if (field === null || found.has(field)) {
      const expected = 'expected "true", or an address, a MAC address and the name of an interface';
      throw new RequestError('annotation-invalid', `${expected}, got "${clip(text ?? '', 100)}"`);
    }
    found.set(field, word);
  }
  const of = (field: keyof Wish): string | null => found.get(field) ?? null;
  return { ip: of('ip'), mac: of('mac'), interfaceName: of('interfaceName') };
}

function fieldOf(word: string): keyof Wish | null {
  if (toIp(word) !== null) return 'ip';
  if (MAC.test(word)) return 'mac';
  return INTERFACE_NAME.test(word) && word !== 'lo' ? 'interfaceName' : null;
}
