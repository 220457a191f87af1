/**
 * Remembers which tests of this kernel have been passed, so that not every start repeats them:
 * together they take a tenth of its processor time. A boot, an update or a failure makes them run
 * again.
 */

import { release } from 'node:os';
import { bootId } from '../../core/io/boot-id.js';
import type { StoredState } from '../../core/stored-state.js';
import type { DataPlaneState } from './state.js';

const KERNEL_TESTS = ['offloads', 'forwarding'] as const;
export type KernelTest = (typeof KERNEL_TESTS)[number];

export class KernelTests {
  readonly #store: StoredState<DataPlaneState>;
  readonly #version: string;

  /** @param version of this program. */
  constructor(store: StoredState<DataPlaneState>, version: string) {
    this.#store = store;
    this.#version = version;
  }

  isPassed(test: KernelTest): boolean {
    return this.#store.state.passedTests.includes(this.#record(test));
  }

  /** @returns what to store about the tests that this start has passed, now or before. */
  records(isPassed: Readonly<Record<KernelTest, boolean>>): string[] {
    return KERNEL_TESTS.filter((test) => isPassed[test]).map((test) => this.#record(test));
  }

  #record(test: KernelTest): string {
    return [test, this.#version, release(), bootId()].join(' ');
  }
}
