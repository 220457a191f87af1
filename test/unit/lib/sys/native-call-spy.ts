/**
 * Lets a test program observe every call from JavaScript to C. Install the spy before importing
 * anything from lib/sys/, which binds its C functions when it is loaded.
 */
import { createRequire } from 'node:module';

type CFunction = (...args: unknown[]) => unknown;

/** The parts of koffi that the spy and its users need. */
interface Koffi {
  address(bytes: Uint8Array): bigint;
  load(library: string | null): { func(prototype: string): CFunction };
  decode(address: bigint, type: unknown): CFunction;
}

/** The object that lib/sys/ imports. */
export const koffi: Koffi = createRequire(import.meta.url)(
  new URL(import.meta.resolve('koffi')).pathname,
).default;

/**
 * Calls `onCall` before every synchronous C call.
 * @param onCall Receives the arguments, and the C function's prototype or, if it was bound by
 *   address, that address.
 */
export function spyOnNativeCalls(onCall: (callee: string | bigint, args: unknown[]) => void): void {
  const wrap = (callee: string | bigint, call: CFunction): CFunction =>
    Object.assign((...args: unknown[]) => {
      onCall(callee, args);
      return call(...args);
    }, call);
  const { load, decode } = koffi;
  koffi.decode = (address, type) => wrap(address, decode(address, type));
  koffi.load = (name) => {
    const library = load(name);
    return { func: (prototype) => wrap(prototype, library.func(prototype)) };
  };
}
