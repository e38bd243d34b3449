"""Deploy and roll back `deploy/examples/django` on three nodes, beside the previous release.

deploy     `shoal deploy` of a one-word change, for each variant, number of replicas and rate
rollback   `shoal rollback` of a release that answers only 500, at 20 requests a second, for
           each number of replicas of the last variant
docker     `docker compose up --build --wait` of the same change, on one host with Docker
           Engine, without a proxy and without visitors

The variant `uploads` is the example as it is. `no-volume` lacks the uploads volume, like an app
that keeps its uploads in S3. Visitors keep their cookies, and about a tenth of their requests
are POSTs. Ratios are the checkout's time divided by the other time. Each command's output and
timeline go to standard error.
"""
