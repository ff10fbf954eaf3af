<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>jmsclient.tests</groupId>
 <artifactId>shipped-classic</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-broker</artifactId><version>${CLASSIC}</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-amqp</artifactId><version>${CLASSIC}</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-kahadb-store</artifactId><version>${CLASSIC}</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-stomp</artifactId><version>${CLASSIC}</version></dependency>
  <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>${SLF4J}</version></dependency>
 </dependencies>
</project>
