/**
 * Child process for the `concealSecrets` tests. It hides its secrets, prints the result and waits
 * to be inspected.
 */
import { concealSecrets } from '../../router/options/conceal-secrets.ts';

const given = concealSecrets('weaver');
const children = process.env['WEAVE_PASSWORD'] ?? 'nothing';
const isComplete = given.argv.includes('top-secret') || given.env['WEAVE_PASSWORD'] !== undefined;
process.stdout.write(`${isComplete} ${children} ${process.argv.slice(2).join(' ')}\n`);
process.stdin.resume();
