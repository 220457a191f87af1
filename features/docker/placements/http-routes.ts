/** Defines the HTTP API route for `weave compose`. */
import * as z from 'zod';
import { PLACEMENT_ENDPOINT, type PlacementRequest } from '../../../lib/api/placement-endpoints.ts';
import { createPostRoute, type Route } from '../../../lib/core/http/io/route-helpers.ts';
import { appliedPlacementSchema, placesSchema } from '../state.ts';

const request = z.strictObject({
  project: z.string().regex(/^[\w-]{1,63}$/),
  sign: placesSchema.optional(),
  apply: appliedPlacementSchema.nullable().optional(),
});

export const createPlacementRoutes = (
  change: (request: PlacementRequest) => Promise<boolean>,
): Route[] => [
  createPostRoute(PLACEMENT_ENDPOINT, request, async (body) => ({ changed: await change(body) })),
];
