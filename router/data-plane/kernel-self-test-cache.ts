/**
 * At startup, the router tests whether the kernel's offloads and forwarding features work. These
 * tests take about 10% of the startup CPU time, so this file remembers which tests have passed. A
 * test runs again after a reboot, after a router upgrade, or if it failed last time.
 */

import { release } from 'node:os';
import { readKernelBootId } from '../../lib/core/io/boot-id.js';
import type { StoredState } from '../../lib/core/stored-state.js';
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

  hasPassed(test: KernelSelfTestName): boolean {
    return this.#store.state.passedSelfTests.includes(this.#cacheKey(test));
  }

  /**
   * Returns one string for each kernel self-test that has passed, for saving in `state.json`. The
   * string includes the router version, kernel release and boot ID.
   */
  cacheKeysOfPassedTests(isPassed: Readonly<Record<KernelSelfTestName, boolean>>): string[] {
    return KERNEL_TESTS.filter((test) => isPassed[test]).map((test) => this.#cacheKey(test));
  }

  #cacheKey(test: KernelSelfTestName): string {
    return [test, this.#version, release(), readKernelBootId()].join(' ');
  }
}
