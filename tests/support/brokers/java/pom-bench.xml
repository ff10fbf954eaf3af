<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>jmsclient.tests</groupId>
 <artifactId>bench-peer</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>org.apache.qpid</groupId><artifactId>qpid-jms-client</artifactId><version>${QPID_JMS}</version></dependency>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-jakarta-client</artifactId><version>${ARTEMIS_CLIENT}</version></dependency>
  <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>${SLF4J}</version></dependency>
 </dependencies>
</project>
