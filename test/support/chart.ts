/** Renders the Helm chart with `helm template`. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { parseAllDocuments } from 'yaml';
import { runSync } from './shell.ts';
import { projectRoot } from './vectors.ts';

export const CHART_DIRECTORY = join(projectRoot, 'deploy/kubernetes/chart');

export interface Manifest {
  readonly kind: string;
  readonly [key: string]: unknown;
}

export interface RenderOptions {
  readonly version?: string | undefined;
  readonly namespace?: string | undefined;
  /** The chart's directory or archive. */
  readonly chart?: string;
}

export function parseManifests(text: string): Manifest[] {
  return parseAllDocuments(text).flatMap((document) => {
    assert.deepEqual(document.errors, []);
    return (document.toJS() as Manifest | null) ?? [];
  });
}

/**
 * Returns the objects that the chart renders with the given values.
 * @throws {Error} If the chart rejects the values.
 */
export function renderChart(helm: string, values: object, options: RenderOptions = {}): Manifest[] {
  const { version = '1.36.0', namespace = 'kube-system', chart = CHART_DIRECTORY } = options;
  const argv = [helm, 'template', 'weave-net', chart, '--namespace', namespace];
  const text = runSync([...argv, '--kube-version', version, '-f', '-'], JSON.stringify(values));
  return parseManifests(text);
}
