<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>jmsclient.tests</groupId>
 <artifactId>artemis</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-server</artifactId><version>${ARTEMIS}</version></dependency>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-amqp-protocol</artifactId><version>${ARTEMIS}</version></dependency>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-stomp-protocol</artifactId><version>${ARTEMIS}</version></dependency>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-mqtt-protocol</artifactId><version>${ARTEMIS}</version></dependency>
  <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>${SLF4J}</version></dependency>
 </dependencies>
</project>
