/** Names the commands that this user has, which differ between a clone and the npm package. */
import { existsSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { isClone } from '../cli/io/installation-origin.ts';

/** Returns `weave` if the user's shell finds it, or else the path of this program, as with npx. */
export function findOwnProgram(): string {
  const [, invokedAs = ''] = process.argv;
  const found = (process.env.PATH ?? '')
    .split(':')
    // npx adds these directories only for its own run.
    .filter((directory) => !directory.includes('node_modules'))
    .map((directory) => join(directory, 'weave'))
    .find((path) => existsSync(path));
  const own = [realpathSync(invokedAs), '/usr/lib/weave-net/weave'];
  return found !== undefined && own.includes(realpathSync(found)) ? 'weave' : invokedAs;
}

/** Returns the command that starts a router or the demo with these quoted arguments. */
export function formatStartCommand(args: readonly string[]): string {
  if (isClone()) return ['npm start', ...(args.length === 0 ? [] : ['--', ...args])].join(' ');
  return [findOwnProgram(), ...(args[0] === 'join' ? [] : ['launch']), ...args].join(' ');
}
