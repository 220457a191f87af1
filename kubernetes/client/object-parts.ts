/** Schemas and helpers for Kubernetes object fields that several modules read. */
import { z } from 'zod';

/** The annotation on a mirror pod that holds the UID which the kubelet gave the static pod. */
export const STATIC_POD_UID_ANNOTATION = 'kubernetes.io/config.mirror';
/** Matches a UID assigned by the API server. The kubelet uses hashes for static pods instead. */
const API_UID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/**
 * Returns the UID by which the container runtime knows a pod. For a static pod, this is the value
 * of the mirror annotation. Any user who can create pods can forge that annotation. To prevent
 * impersonation, a value that looks like an API server UID or like `NAMESPACE/NAME` is ignored.
 */
export function getPodRuntimeUid(uid: string, annotation: unknown): string {
  const isStatic =
    typeof annotation === 'string' && !API_UID.test(annotation) && !annotation.includes('/');
  return isStatic ? annotation : uid;
}

/** The schema of `status.conditions`. */
export const conditionsSchema = z
  .array(
    z.object({
      type: z.string(),
      status: z.string(),
      reason: z.string().nullish(),
      message: z.string().nullish(),
    }),
  )
  .nullish();
