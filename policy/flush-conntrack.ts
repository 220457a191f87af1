/**
 * Established connections pass all policies. A pod that gets the address of an earlier one would
 * inherit those that the kernel still tracks, so they are deleted before its port is opened.
 */

import type { Env } from '../core/env.js';
import { errorText } from '../core/errors.js';
import type { Ip } from '../core/ip.js';
import { Conntrack } from '../sys/netlink/conntrack.js';

export class InheritedConnections {
  readonly #env: Env;
  #conntrack: Conntrack | null = null;

  constructor(env: Env) {
    this.#env = env;
  }

  /** @param addresses of pods that had no connection yet. */
  end(addresses: ReadonlySet<Ip>): void {
    let fault: string | null = null;
    try {
      this.#conntrack ??= new Conntrack();
      const count = this.#conntrack.forget(addresses);
      if (count > 0) {
        this.#env.log.info('connections of earlier pods ended with their addresses', { count });
      }
    } catch (error) {
      fault = `new pods may inherit connections of their address: ${errorText(error)}`;
    }
    this.#env.health.set('connections of earlier pods', fault);
  }

  close(): void {
    this.#conntrack?.close();
    this.#conntrack = null;
  }
}
