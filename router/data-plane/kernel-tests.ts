/**
 * Caches the results of the kernel self-tests, which take a tenth of the CPU time at startup. The
 * tests run again after a reboot, a router upgrade or a test failure.
 */

import { release } from 'node:os';
import { readKernelBootId } from '../../core/io/boot-id.js';
import type { StoredState } from '../../core/stored-state.js';
import type { DataPlaneState } from './state.js';

const KERNEL_TESTS = ['offloads', 'forwarding'] as const;
export type KernelSelfTestName = (typeof KERNEL_TESTS)[number];

export class KernelSelfTestCache {
  readonly #store: StoredState<DataPlaneState>;
  readonly #version: string;

  constructor(store: StoredState<DataPlaneState>, version: string) {
    this.#store = store;
    this.#version = version;
  }

  isPassed(test: KernelSelfTestName): boolean {
    return this.#store.state.passedSelfTests.includes(this.#record(test));
  }

  /** Returns the cache entries to store for the kernel self-tests that have passed. */
  records(isPassed: Readonly<Record<KernelSelfTestName, boolean>>): string[] {
    return KERNEL_TESTS.filter((test) => isPassed[test]).map((test) => this.#record(test));
  }

  #record(test: KernelSelfTestName): string {
    return [test, this.#version, release(), readKernelBootId()].join(' ');
  }
}
