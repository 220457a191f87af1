/**
 * The subjects of grants. A subject is a DNS name without the domain, such as `db.shop`, or a Docker
 * network, such as `network:shop_default`. A final `*` stands for any text.
 */
import { stripDnsDomain } from './domain-name.ts';
import { RequestError } from './errors.ts';
import { sh } from './shell.ts';
import { toSafeWord } from './untrusted-text.ts';

/** Covers every subject, and is the only grant for the addresses of an admin's own workloads. */
export const EVERY_SUBJECT = '*';

export const isGrantSubject = (text: string): boolean =>
  /^(?=.{1,180}$)(network:(?=.))?(\w[\w.-]*)?\*?$/.test(text);

export const networkSubject = (network: string): string => `network:${network}`;

export const coversSubject = (granted: readonly string[], subject: string): boolean =>
  granted.some((each) =>
    each.endsWith('*') ? subject.startsWith(each.slice(0, -1)) : each === subject,
  );

export const formatGrantCommand = (host: string, subjects: readonly string[]): string =>
  sh`weave grant ${host} ${subjects}`;

/**
 * Parses a subject as the user typed it. A name may include the domain.
 * @throws {RequestError} `grant-invalid`
 */
export function parseGrantSubject(text: string, domain: string): string {
  const subject = text.startsWith(networkSubject('')) ? text : stripDnsDomain(text, domain);
  if (isGrantSubject(subject)) return subject;
  throw new RequestError(
    'grant-invalid',
    `cannot grant ${toSafeWord(text)}; expected a name such as db.shop, or a Docker network such as network:shop_default`,
  );
}
