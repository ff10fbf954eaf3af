"""Creates Amazon's JMS connection factory for a local ElasticMQ.

The region, keys and address are explicit, so the SDK does not search the environment for them.
"""

import os

import jpype


def create():
    sdk, library = jpype.JPackage("software.amazon.awssdk"), jpype.JPackage("com.amazon.sqs.javamessaging")
    credentials = sdk.auth.credentials
    keys = credentials.StaticCredentialsProvider.create(credentials.AwsBasicCredentials.create("test", "test"))
    builder = sdk.services.sqs.SqsClient.builder().region(sdk.regions.Region.US_EAST_1)
    builder.credentialsProvider(sdk.identity.spi.IdentityProvider @ keys)
    builder.endpointOverride(jpype.java.net.URI(f"http://127.0.0.1:{os.environ['SQS_PORT']}"))
    return library.SQSConnectionFactory(library.ProviderConfiguration(), builder.build())
