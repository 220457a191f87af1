/**
 * `weaver --save-config` stores the given settings in the configuration file, where `weave launch`
 * keeps them for the next start. Comments and other settings stay.
 */
import { createRequire } from 'node:module';
import type { Setting } from '../../core/option-spec.js';

/** By this `weave reset` finds the lines that it is to remove. */
const MARK = ' set by weave launch';

/** They are about one start. */
const FOR_ONE_START: ReadonlySet<string> = new Set([
  ...['config', 'check-config', 'save-config', 'print-peer-name', 'version', 'help'],
  ...['take-over', 'resume'],
]);

export interface GivenSettings {
  readonly settings: readonly Setting[];
  /** None: those in the file stay. */
  readonly peers: readonly string[];
}

/** @param text of the file, valid; empty: there is none. */
export function withSettings(text: string, { settings, peers }: GivenSettings): string {
  const yaml = createRequire(import.meta.url)('yaml') as typeof import('yaml');
  const parsed = yaml.parseDocument(text);
  // Nothing but comments.
  const document = parsed.contents === null ? new yaml.Document({}) : parsed;
  if (document !== parsed) document.commentBefore = parsed.commentBefore ?? parsed.comment;
  let isSame = true;
  const set = (name: string, value: unknown): void => {
    const present = document.get(name);
    const before = yaml.isCollection(present) ? present.toJSON() : present;
    if (JSON.stringify(before) === JSON.stringify(value)) return;
    isSame = false;
    const node = document.createNode(value, { flow: true });
    node.comment = MARK;
    document.set(name, node);
  };
  for (const { option, value } of settings) {
    if (FOR_ONE_START.has(option)) continue;
    // An empty password asks for a network without one, and others have no place here.
    if (option === 'password') set('password-file', '');
    else set(option, plain(value));
  }
  if (peers.length > 0) set('peers', [...peers]);
  return isSame ? text : document.toString({ lineWidth: 0, flowCollectionPadding: false });
}

function plain(value: string): string | number | boolean {
  if (value === 'true' || value === 'false') return value === 'true';
  return /^(0|[1-9]\d{0,8})$/.test(value) ? Number(value) : value;
}
