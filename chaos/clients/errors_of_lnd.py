"""What schemathesis looks at in each answer: errors of the server are those that LND itself gives.

LND refuses with UNKNOWN what it can read and does not want: a memo that is too long, a preimage of 5 bytes, the wrong macaroon.
Its gateway makes 500 of that, and 501 of the wrong method for a path. Clients test for both. Anything else would be the cluster's
fault: UNAVAILABLE, INTERNAL, a call that did not end in time.
"""

import schemathesis

# HTTP's status, with gRPC's code.
OF_LND = {(500, 2), (501, 12)}


# So many calls there are at least, but for streams.
CALLS_MIN = 15


@schemathesis.check
class OnlyErrorsOfLnd:
    def __init__(self):
        self._called = set()

    def after_response(self, ctx, response, case):
        self._called.add(case.operation.label)
        if response.status_code >= 500:
            error = response.json()
            # Streaming calls wrap their error.
            error = error.get("error", error)
            known = (response.status_code, error["code"]) in OF_LND and error["message"]
            assert known, f"{response.status_code} is no error of LND: {response.text[:300]}"

    def after_run(self, ctx):
        assert len(self._called) >= CALLS_MIN, f"the time was too short: only {sorted(self._called)} were called"
